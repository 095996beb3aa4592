package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.ConfigEventRecord;
import io.folkmoot.internal.calls.NativeConfigReader;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** A configuration that is kept in sync with the store. After an invalid update, it keeps its last valid value. */
public final class ConfigWatch<T> implements AutoCloseable {
    private record Decoded<T>(long id, T value) {}

    /** Keeps the readers with a change callback alive, because a program may need no reference to them. */
    private static final Set<NativeConfigReader> LISTENING = ConcurrentHashMap.newKeySet();

    private final NativeConfigReader handle;
    private final Decoder<T> decoder;
    private volatile Decoded<T> last = new Decoded<>(0, null);

    ConfigWatch(NativeConfigReader handle, Decoder<T> decoder, boolean hasCallback) {
        this.handle = handle;
        this.decoder = decoder;
        if (hasCallback) {
            LISTENING.add(handle);
        }
    }

    /** Returns the last valid configuration. Sends no request. */
    public T current() {
        Decoded<T> known = last;
        var newer = Calls.get(() -> handle.current(known.id()));
        if (newer == null) {
            return known.value();
        }
        T value = decode(newer.getJson());
        last = new Decoded<>(newer.getId(), value);
        return value;
    }

    /** Returns whether the store is unreachable, in which case the configuration may be outdated. */
    public boolean isStale() {
        return Calls.get(handle::isStale);
    }

    /** Streams the current configuration, then each change. It may skip values, but never the latest. */
    public EventStream<ConfigEvent<T>> watch() {
        return new EventStream<>(Calls.get(handle::watch), reply -> event(Records.value(reply)));
    }

    private ConfigEvent<T> event(ConfigEventRecord event) {
        if (event instanceof ConfigEventRecord.Changed change) {
            return new ConfigEvent.Changed<>(decode(change.getOldJson()), decode(change.getNewJson()),
                    change.getChangedPaths(), change.getRevision(), Source.valueOf(change.getSource().name()));
        }
        if (event instanceof ConfigEventRecord.Rejected rejection) {
            return new ConfigEvent.Rejected<>(rejection.getRevision(), FolkmootException.of(rejection.getFailure()));
        }
        return event instanceof ConfigEventRecord.Stale ? new ConfigEvent.Stale<>() : new ConfigEvent.Fresh<>();
    }

    private T decode(String json) {
        try {
            return json == null ? null : decoder.decode(json);
        } catch (Exception error) {
            throw new IllegalStateException("decoder rejects a configuration that it has accepted before", error);
        }
    }

    /** Stops updating the configuration once the streams of {@link #watch} are closed too. */
    @Override
    public void close() {
        LISTENING.remove(handle);
        handle.stop();
    }
}
