package io.folkmoot;

/** A health with its reason. {@link Health#because} creates one, and a plain {@link Health} is one without a reason. */
public interface HealthReport {
    Health health();

    /** Returns why the instance is not up, or an empty text. */
    String reason();
}
