package io.folkmoot.test;

import io.folkmoot.*;
import io.folkmoot.testing.Store;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.logging.Logger;
import org.junit.jupiter.api.*;

/** Gives each test an empty store from the shipped fixture, and a client. */
@Timeout(180)
public abstract class WithStore {
    private Store member;
    protected String endpoint;
    protected Client store;

    @BeforeEach
    void startStore() {
        member = new Store();
        endpoint = member.endpoint();
        store = Client.connect(endpoint);
    }

    @AfterEach
    void stopStore() {
        store.close();
        member.close();
    }

    /** Counts all keys but the records of recipes, which outlast a call (M-15). */
    protected long keyCount() {
        var all = store.get(Get.of(Keys.all()).countOnly());
        var records = Get.of(Keys.prefix(".folkmoot/recipes/")).revision(all.header().revision());
        return all.count() - store.get(records.countOnly()).count();
    }

    /** Polls until the condition holds. Only the test's timeout bounds the wait. */
    protected static void eventually(BooleanSupplier condition) throws InterruptedException {
        while (!condition.getAsBoolean()) {
            Thread.sleep(20);
        }
    }

    /** Drops the objects, and waits until the client has warned of each. */
    protected void collect(List<Object> held) throws InterruptedException {
        var missing = new AtomicInteger(held.size());
        var log = Logger.getLogger("io.folkmoot");
        log.setFilter(record -> record.getMessage().contains("garbage-collected") && missing.decrementAndGet() < 0);
        held.clear();
        eventually(() -> {
            System.gc();
            return missing.get() <= 0;
        });
        log.setFilter(null);
    }
}
