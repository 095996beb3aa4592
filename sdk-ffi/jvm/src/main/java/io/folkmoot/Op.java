package io.folkmoot;

/** An operation of a transaction. Its setters change it, and return it. */
public abstract sealed class Op permits Get, Put, Delete, Txn {
    Op() {}

    abstract io.folkmoot.internal.records.Op toOp();
}
