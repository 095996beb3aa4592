package io.folkmoot;

/** Whether a taken id fails or replaces the other instance. {@code SUFFIX} always adds the address to the id. */
public enum OnConflict { FAIL, TAKEOVER, SUFFIX }
