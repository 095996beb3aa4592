package io.folkmoot;

import java.util.Map;
import org.jspecify.annotations.Nullable;

/** Options of a publication. */
public final class PublishOptions {
    private Long basedOn;
    private Integer percent, keep;
    private String message = "";
    private boolean replace;
    private Map<String, String> labels = Map.of();
    String kind;
    String profile;

    /** Creates the defaults. */
    public PublishOptions() {}

    /** Fails with {@code Conflict} if an item was changed after this revision. */
    public PublishOptions basedOn(@Nullable Long basedOn) {
        this.basedOn = basedOn;
        return this;
    }

    /** Describes the release in the history. */
    public PublishOptions message(String message) {
        this.message = message;
        return this;
    }

    /** Removes all other items. */
    public PublishOptions replace(boolean replace) {
        this.replace = replace;
        return this;
    }

    /** Publishes only to the readers with these labels, until a promotion or an abort. */
    public PublishOptions labels(Map<String, String> labels) {
        this.labels = Map.copyOf(labels);
        return this;
    }

    /** Publishes only to this percentage of the readers, until a promotion or an abort. */
    public PublishOptions percent(@Nullable Integer percent) {
        this.percent = percent;
        return this;
    }

    /** Sets how many releases the namespace keeps from now on; 100 at first. */
    public PublishOptions keep(@Nullable Integer keep) {
        this.keep = keep;
        return this;
    }

    /** Chooses if a name is both an item and a dotted path. */
    public PublishOptions kind(@Nullable NameKind kind) {
        this.kind = NameKind.toNative(kind);
        return this;
    }

    /** Chooses a document by its {@code on-profile}; an empty text chooses the one without. */
    public PublishOptions profile(@Nullable String profile) {
        this.profile = profile;
        return this;
    }

    io.folkmoot.internal.records.PublishOptions toNative() {
        return new io.folkmoot.internal.records.PublishOptions(
                basedOn, message, replace, labels, widen(percent), widen(keep));
    }

    private static Long widen(Integer number) {
        return number == null ? null : Long.valueOf(number);
    }
}
