package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.records.RegisterOptions;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;

/** An instance to register, with the options of its registration. */
public final class NewInstance {
    private final String service, address;
    private final Map<String, Integer> ports = new HashMap<>();
    private final Map<String, String> attrs = new HashMap<>();
    private final List<String> tags = new ArrayList<>();
    private String id = "", version = "", zone = "";
    private Integer weight;
    private Health status = Health.UP;
    private Duration ttl;
    private OnConflict onConflict = OnConflict.FAIL;
    Callable<? extends HealthReport> check;
    Duration grace = Duration.ofSeconds(5);

    private NewInstance(String service, String address) {
        this.service = service;
        this.address = address;
    }

    /** Describes an instance of a service at {@code host:port}. */
    public static NewInstance of(String service, String address) {
        return new NewInstance(service, address);
    }

    /** Sets the id within the service; derived from the client's instance id by default. */
    public NewInstance id(String id) {
        this.id = id;
        return this;
    }

    /** Sets the share of calls; 100 by default. An instance with weight 0 receives none. */
    public NewInstance weight(int weight) {
        this.weight = Checks.range(weight, Integer.MAX_VALUE, "weight");
        return this;
    }

    public NewInstance zone(String zone) {
        this.zone = zone;
        return this;
    }

    public NewInstance version(String version) {
        this.version = version;
        return this;
    }

    public NewInstance portNamed(String name, int port) {
        ports.put(name, Checks.range(port, 65535, "port"));
        return this;
    }

    public NewInstance attr(String name, String value) {
        attrs.put(name, value);
        return this;
    }

    public NewInstance tag(String tag) {
        tags.add(tag);
        return this;
    }

    /** Sets the initial health; {@code UP} by default. */
    public NewInstance status(Health status) {
        this.status = status;
        return this;
    }

    /** Sets how long the instance stays listed without contact with the store; 15 s by default. */
    public NewInstance ttl(Duration ttl) {
        this.ttl = Checks.duration(ttl, "ttl");
        return this;
    }

    public NewInstance onConflict(OnConflict onConflict) {
        this.onConflict = onConflict;
        return this;
    }

    /**
     * Runs this check every 5 s. The health changes after three bad or two good results in a row. A check that throws,
     * or takes more than 3 s, counts as {@code DOWN}. It returns a {@link Health}, or adds a reason with
     * {@link Health#because}.
     */
    public NewInstance health(Callable<? extends HealthReport> check) {
        this.check = check;
        return this;
    }

    /** Sets how long {@link Registration#close} drains the instance; 5 s by default. */
    public NewInstance drain(Duration grace) {
        this.grace = Checks.duration(Objects.requireNonNull(grace, "grace"), "drain");
        return this;
    }

    io.folkmoot.internal.records.Instance toNative() {
        return Records.instance(service, address, id, ports, weight, status, version, zone, Map.copyOf(attrs), tags);
    }

    RegisterOptions options() {
        return new RegisterOptions(ttl, io.folkmoot.internal.records.OnConflict.valueOf(onConflict.name()));
    }
}
