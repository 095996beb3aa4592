package io.folkmoot;

/** The action if the id of an instance is taken: fail, replace the other instance, or extend the id. */
public enum OnConflict { FAIL, TAKEOVER, SUFFIX }
