package io.folkmoot;

import java.time.Duration;

/** Checks of arguments whose Java type is wider than the native one. */
final class Checks {
    private Checks() {}

    /** Returns the duration, which may be null. */
    static Duration duration(Duration duration, String name) {
        if (duration != null && duration.isNegative()) {
            throw new IllegalArgumentException(name + " must not be negative, but is " + duration);
        }
        return duration;
    }

    static int range(int number, int max, String name) {
        if (number < 0 || number > max) {
            throw new IllegalArgumentException(name + " must be from 0 to " + max + ", but is " + number);
        }
        return number;
    }
}
