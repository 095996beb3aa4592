package io.folkmoot;

/** The rule of a balancer. {@code P2C} picks the less loaded of two random instances. */
public enum Policy { ROUND_ROBIN, WEIGHTED_RANDOM, P2C, RING_HASH }
