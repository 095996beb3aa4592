package io.folkmoot;

import org.jspecify.annotations.Nullable;

/**
 * An item that differs between two releases. If only hidden parts differ, both texts are equal.
 *
 * @param before The earlier text; null if the item was added.
 * @param after The later text; null if the item was removed.
 */
public record ItemChange(String path, @Nullable String before, @Nullable String after) {}
