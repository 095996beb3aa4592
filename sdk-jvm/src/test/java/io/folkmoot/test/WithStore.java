package io.folkmoot.test;

import com.google.gson.JsonParser;
import io.folkmoot.*;
import java.net.URI;
import java.net.http.*;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.logging.Logger;
import org.junit.jupiter.api.*;

/** Gives each test an empty store from {@code folkmoot-testd}, and a client. */
@Timeout(180)
public abstract class WithStore {
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private static Process testd;
    private static String control;

    private String world;
    protected String endpoint;
    protected Client store;

    @BeforeAll
    static void startTestd() throws Exception {
        var program = Path.of(System.getenv("FOLKMOOT_BINARY")).resolveSibling("folkmoot-testd");
        testd = new ProcessBuilder(program.toString()).redirectError(ProcessBuilder.Redirect.DISCARD).start();
        control = parse(testd.inputReader().readLine()).text("control");
    }

    @AfterAll
    static void stopTestd() throws Exception {
        testd.getOutputStream().close();
        testd.waitFor();
    }

    @BeforeEach
    void startStore() throws Exception {
        Args created = request("POST", "/worlds");
        world = "/worlds/" + created.text("world");
        endpoint = created.texts("addresses").get(0);
        store = Client.connect(endpoint);
    }

    @AfterEach
    void stopStore() throws Exception {
        store.close();
        request("DELETE", world);
    }

    private static Args parse(String json) {
        return new Args(JsonParser.parseString(json).getAsJsonObject());
    }

    private static Args request(String method, String path) throws Exception {
        var body = HttpRequest.BodyPublishers.ofString("{}");
        var request = HttpRequest.newBuilder(URI.create(control + path)).method(method, body).build();
        return parse(HTTP.send(request, HttpResponse.BodyHandlers.ofString()).body());
    }

    protected long keyCount() {
        return store.get(Get.of(Keys.all()).countOnly()).count();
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
