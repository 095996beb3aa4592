package io.folkmoot;

/** A reader's response to the newest configuration. */
public enum ReaderState { CURRENT, LAGGING, REJECTED, GONE }
