package io.folkmoot;

import java.lang.System.Logger.Level;
import java.util.List;

/**
 * Converts a configuration from JSON, or throws to reject it. It must have no side effects: it may be called several
 * times, also with trial values in place of one such as {@code 0400}, to find out whether that field is a number.
 */
@FunctionalInterface
public interface Decoder<T> {
    T decode(String json) throws Exception;

    /**
     * Returns the dotted paths for which the model has no field, so that a waiting publisher can warn of them. By
     * default, finds the names at the top level by trial, and logs a warning.
     */
    default List<String> unused(String json) throws Exception {
        List<String> names = UnusedNames.of(this, json);
        if (!names.isEmpty()) {
            String fact = "the model has no field for these items; to put a file at the root, name it _ as in _.yaml";
            System.getLogger("io.folkmoot").log(Level.WARNING, fact + " unused=" + String.join(",", names));
        }
        return names;
    }
}
