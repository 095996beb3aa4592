package io.folkmoot;

/** The reason of an alarm. */
public enum AlarmKind { NO_SPACE, CORRUPT }
