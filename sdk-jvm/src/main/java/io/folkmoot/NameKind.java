package io.folkmoot;

import java.util.Locale;
import org.jspecify.annotations.Nullable;

/** Whether a name is that of a configuration item, or the dotted path of a value. */
public enum NameKind {
    ITEM,
    PATH;

    static @Nullable String toNative(@Nullable NameKind kind) {
        return kind == null ? null : kind.name().toLowerCase(Locale.ROOT);
    }
}
