package io.folkmoot;

import java.util.List;

/**
 * Converts a configuration from JSON, or throws to reject it. It must have no side effects: it may be called several
 * times, also with trial values in place of one such as {@code 0400}, to find out whether that field is a number.
 */
@FunctionalInterface
public interface Decoder<T> {
    T decode(String json) throws Exception;

    /** Returns the dotted paths for which the model has no field, so that a waiting publisher can warn of them. */
    default List<String> unused(String json) throws Exception {
        return List.of();
    }
}
