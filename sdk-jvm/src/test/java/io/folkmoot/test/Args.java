package io.folkmoot.test;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import io.folkmoot.*;
import java.nio.file.Path;
import java.time.Duration;
import java.util.*;

/** The arguments of a scenario's step. A missing one is empty, 0, false or null. */
public record Args(JsonObject json) {
    public boolean has(String name) {
        return json.has(name) && !json.get(name).isJsonNull();
    }

    public String text(String name) {
        return has(name) ? json.get(name).getAsString() : "";
    }

    public String textOrNull(String name) {
        return has(name) ? text(name) : null;
    }

    public long number(String name) {
        return has(name) ? json.get(name).getAsLong() : 0;
    }

    public Long numberOrNull(String name) {
        return has(name) ? number(name) : null;
    }

    public boolean flag(String name) {
        return has(name) && json.get(name).getAsBoolean();
    }

    public Duration seconds(String name, double fallback) {
        return Duration.ofNanos((long) (1e9 * (has(name) ? json.get(name).getAsDouble() : fallback)));
    }

    public <E extends Enum<E>> E choice(String name, E fallback) {
        String text = text(name).toUpperCase(Locale.ROOT);
        return text.isEmpty() ? fallback : Enum.valueOf(fallback.getDeclaringClass(), text);
    }

    public Args object(String name) {
        return new Args(has(name) ? json.getAsJsonObject(name) : new JsonObject());
    }

    private List<JsonElement> list(String name) {
        return has(name) ? json.getAsJsonArray(name).asList() : List.of();
    }

    public List<String> texts(String name) {
        return list(name).stream().map(JsonElement::getAsString).toList();
    }

    public Duration timeout() {
        return seconds("timeout", 0).isZero() ? null : seconds("timeout", 0);
    }

    public Duration ttl() {
        return seconds("ttl", 0).isZero() ? null : seconds("ttl", 0);
    }

    public String timeZone() {
        return text("time_zone").isEmpty() ? null : text("time_zone");
    }

    public int count() {
        return (int) number("count");
    }

    public AcquireOptions acquireOptions() {
        return new AcquireOptions().timeout(timeout()).ttl(ttl());
    }

    public Duration secondsOrNull(String name) {
        return has(name) ? seconds(name, 0) : null;
    }

    public ReceiveOptions receiveOptions() {
        var options = new ReceiveOptions().timeout(timeout()).ttl(ttl()).retryDelay(secondsOrNull("retry_delay"));
        options.timeLimit(secondsOrNull("time_limit")).grace(secondsOrNull("grace"));
        return has("max_attempts") ? options.maxAttempts((int) number("max_attempts")) : options;
    }

    public Map<String, String> attrs() {
        var attrs = new HashMap<String, String>();
        object("attrs").json.asMap().forEach((name, value) -> attrs.put(name, value.getAsString()));
        return attrs;
    }

    public long lease() {
        return Long.parseUnsignedLong("0" + text("lease"), 16);
    }

    public Keys keys() {
        return has("prefix") ? Keys.prefix(text("prefix")) : Keys.one(text("key"));
    }

    public Tls tls() {
        Args files = object("tls");
        if (!files.has("ca")) {
            return null;
        }
        Tls tls = Tls.fromFiles(Path.of(files.text("ca")));
        return files.has("cert") ? tls.identity(Path.of(files.text("cert")), Path.of(files.text("key"))) : tls;
    }

    public Map<String, String> items() {
        var items = new HashMap<String, String>();
        object("items").json.keySet().forEach(path -> items.put(path, object("items").textOrNull(path)));
        return items;
    }

    public NameKind nameKind() {
        return has("kind") ? choice("kind", NameKind.PATH) : null;
    }

    public Get configure(Get get) {
        return (flag("serializable") ? get.serializable() : get).limit(number("limit")).revision(number("revision"));
    }

    public Watch configure(Watch watch) {
        if (has("from")) {
            watch.fromRevision(number("from"));
        }
        return flag("prev") ? watch.prev() : watch;
    }

    public Compare[] compares() {
        return list("if").stream().map(one -> new Args(one.getAsJsonObject()).compare()).toArray(Compare[]::new);
    }

    private Compare compare() {
        Is is = Map.of("=", Is.EQUAL, "!=", Is.NOT_EQUAL, ">", Is.GREATER, "<", Is.LESS).get(text("is"));
        return switch (text("target")) {
            case "value" -> Compare.value(keys(), is, Bytes.of(text("to")));
            case "create_revision" -> Compare.createRevision(keys(), is, number("to"));
            case "mod_revision" -> Compare.modRevision(keys(), is, number("to"));
            default -> Compare.version(keys(), is, number("to"));
        };
    }

    public Op[] ops(String branch) {
        return list(branch).stream().map(one -> new Args(one.getAsJsonObject()).op()).toArray(Op[]::new);
    }

    private Op op() {
        if (has("put")) {
            return Put.of(object("put").text("key"), object("put").text("value"));
        }
        return has("get") ? Get.of(object("get").keys()) : Delete.of(object("delete").keys());
    }
}
