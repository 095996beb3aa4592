package io.folkmoot;

import io.folkmoot.internal.calls.Candidate;
import io.folkmoot.internal.calls.NativeConfig;
import io.folkmoot.internal.calls.NativeConfigReader;
import io.folkmoot.internal.records.ConfigOptions;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** Options of a {@link ConfigWatch}. */
public final class ConfigBuilder<T> {
    private final NativeConfig handle;
    private final Decoder<T> decoder;
    private final List<String> bases = new ArrayList<>();
    private final List<String> profiles = new ArrayList<>();
    private BiConsumer<T, T> validator;
    private BiConsumer<T, T> listener;
    private boolean asWritten = true;
    private boolean asSpringProperties;
    private String cacheDir, id, ageKeyFile;
    private Map<String, String> labels = Map.of();
    private Duration initialTimeout, debounce;

    ConfigBuilder(NativeConfig handle, Decoder<T> decoder) {
        this.handle = handle;
        this.decoder = decoder;
    }

    /** Adds another namespace as a fallback for values that this namespace does not set. */
    public ConfigBuilder<T> extending(String namespace) {
        bases.add(namespace);
        return this;
    }

    /** Activates a profile, which selects documents of YAML and properties items as in Spring. */
    public ConfigBuilder<T> profile(String name) {
        profiles.add(Objects.requireNonNull(name, "name"));
        return this;
    }

    /**
     * Sets whether a number that would print differently, such as {@code 0123} or {@code 1.10}, reaches the decoder as
     * its written text. This is the default, because Jackson and Gson convert such a text for a number field, but
     * cannot restore it for a text field.
     */
    public ConfigBuilder<T> asWritten(boolean asWritten) {
        this.asWritten = asWritten;
        return this;
    }

    /** Passes one flat object of texts to the decoder, with the names and values that Spring Boot reads. */
    public ConfigBuilder<T> asSpringProperties() {
        asSpringProperties = true;
        return this;
    }

    /**
     * Adds a validator, which receives the old configuration (null on the first call) and the new one. It rejects the
     * new configuration by throwing.
     */
    public ConfigBuilder<T> validate(BiConsumer<@Nullable T, T> validator) {
        this.validator = this.validator == null ? validator : this.validator.andThen(validator);
        return this;
    }

    /**
     * Adds a callback that puts each valid configuration into effect, and the first one before {@link #open} returns.
     * It has the arguments of a validator. An exception rejects the release, and the callback then receives the last
     * accepted configuration again.
     */
    public ConfigBuilder<T> onChange(BiConsumer<@Nullable T, T> callback) {
        listener = listener == null ? callback : listener.andThen(callback);
        return this;
    }

    /** Saves each valid configuration here, so that the program can start while the store is unreachable. */
    public ConfigBuilder<T> cacheDir(Path folder) {
        cacheDir = folder.toString();
        return this;
    }

    /** Sets the file with the private keys that decrypt secrets; {@code FOLKMOOT_AGE_KEY_FILE} by default. */
    public ConfigBuilder<T> ageKeyFile(Path file) {
        ageKeyFile = file.toString();
        return this;
    }

    /** Sets how long {@link #open} waits for the store before it uses the cache. */
    public ConfigBuilder<T> initialTimeout(Duration timeout) {
        initialTimeout = Checks.duration(timeout, "initialTimeout");
        return this;
    }

    /** Batches changes until none has arrived for this long. */
    public ConfigBuilder<T> debounce(Duration time) {
        debounce = Checks.duration(time, "debounce");
        return this;
    }

    /** Sets the id in reports and in rollouts to a percentage; the instance id by default. */
    public ConfigBuilder<T> id(@Nullable String id) {
        this.id = id;
        return this;
    }

    /** Sets the labels by which a rollout can select this reader. */
    public ConfigBuilder<T> labels(Map<String, String> labels) {
        this.labels = Map.copyOf(labels);
        return this;
    }

    /** Loads and watches the configuration. Fails if neither the store, the cache nor another reader has a valid one. */
    public ConfigWatch<T> open() {
        return Calls.await(openAsync());
    }

    public CompletableFuture<ConfigWatch<T>> openAsync() {
        var options = new ConfigOptions(List.copyOf(bases), cacheDir, initialTimeout, debounce, id, labels,
                List.copyOf(profiles), asSpringProperties, asWritten, ageKeyFile, null);
        // Spring has its own rules for octal numbers.
        Decoder<T> reading = asSpringProperties ? decoder : new OctalDecoder<>(decoder, asWritten);
        long check = register(reading, validator, true);
        Long onChange = listener == null ? null : register(reading, listener, false);
        return Calls.start(
                call -> handle.openReader(call, options, check, onChange),
                (NativeConfigReader reader) -> new ConfigWatch<>(reader, reading, onChange != null));
    }

    private long register(Decoder<T> decoder, BiConsumer<T, T> callback, boolean isFirstCheck) {
        return Calls.callback((Candidate candidate) -> check(candidate, decoder, callback, isFirstCheck));
    }

    private void check(Candidate candidate, Decoder<T> decoder, BiConsumer<T, T> callback, boolean isFirstCheck) {
        Consumer<String> refuse = candidate::misfit;
        try {
            T value = Objects.requireNonNull(decoder.decode(candidate.newJson()), "decoder returned null");
            if (isFirstCheck) {
                candidate.setUnused(decoder.unused(candidate.newJson()));
            }
            if (decoder instanceof OctalDecoder<T> octal) {
                octal.checkLeadingZeros(candidate.newJson());
            }
            refuse = candidate::reject;
            if (callback != null) {
                String old = candidate.oldJson();
                callback.accept(old == null ? null : decoder.decode(old), value);
            }
            candidate.accept();
        } catch (Throwable error) {
            refuse.accept(error.toString());
        } finally {
            candidate.close();
        }
    }
}
