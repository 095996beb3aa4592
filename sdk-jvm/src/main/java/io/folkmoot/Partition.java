package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.NativeHeld;

/** An owned partition. It reports a loss when it must move; {@link #txn} then succeeds until the work has ended. */
public final class Partition extends Held {
    Partition(NativeHeld handle) {
        super(handle);
    }

    /** Returns the number of the partition, from 0. */
    public int index() {
        return Records.index(Calls.get(handle::info));
    }
}
