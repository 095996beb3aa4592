package io.folkmoot;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.ObjLongConsumer;

/** A transaction: runs one list of operations if all conditions hold, and another one otherwise. */
public final class Txn extends Op {
    private final ObjLongConsumer<io.folkmoot.internal.records.Txn> commit;
    private final boolean isFenced;
    private final List<io.folkmoot.internal.records.Compare> conditions = new ArrayList<>();
    private final List<io.folkmoot.internal.records.Op> success = new ArrayList<>();
    private final List<io.folkmoot.internal.records.Op> failure = new ArrayList<>();

    Txn(ObjLongConsumer<io.folkmoot.internal.records.Txn> commit, boolean isFenced) {
        this.commit = commit;
        this.isFenced = isFenced;
    }

    /** Adds conditions. All of them must hold. */
    public Txn when(Compare... compares) {
        List.of(compares).forEach(compare -> conditions.add(compare.condition.get()));
        return this;
    }

    /** Adds operations that run if all conditions hold. */
    public Txn andThen(Op... ops) {
        List.of(ops).forEach(op -> success.add(op.toOp()));
        return this;
    }

    /** Adds operations that run if a condition does not hold. */
    public Txn orElse(Op... ops) {
        List.of(ops).forEach(op -> failure.add(op.toOp()));
        return this;
    }

    /** Adds a put that runs if all conditions hold. */
    public Txn put(String key, String value) {
        return andThen(Put.of(key, value));
    }

    /** Adds a deletion that runs if all conditions hold. */
    public Txn delete(String key) {
        return andThen(Delete.of(Keys.one(key)));
    }

    /** Runs the transaction. It applies at most once, and fails with {@code Ambiguous} if the outcome is unknown. */
    public TxnResponse commit() {
        return Calls.await(commitAsync());
    }

    public CompletableFuture<TxnResponse> commitAsync() {
        return Calls.start(call -> commit.accept(toNative(), call));
    }

    private io.folkmoot.internal.records.Txn toNative() {
        return new io.folkmoot.internal.records.Txn(List.copyOf(conditions), List.copyOf(success), List.copyOf(failure));
    }

    @Override
    io.folkmoot.internal.records.Op toOp() {
        if (isFenced) {
            throw new IllegalArgumentException("a fenced transaction cannot be nested, make it the outer one");
        }
        return new io.folkmoot.internal.records.Op.Txn(toNative());
    }
}
