package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.ConnectOptions;
import io.folkmoot.internal.calls.NativeClient;
import io.folkmoot.internal.calls.TlsOptions;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** Settings of a {@link Client}. */
public final class ClientBuilder {
    private List<String> endpoints;
    private String user, password, passwordCommand;
    private TlsOptions tls;
    private byte[] namespace = {};
    private Duration connectTimeout, requestTimeout, autoSync;
    private io.folkmoot.internal.records.BindLeases bindLeases;
    private String instanceId, environment;

    ClientBuilder() {}

    /** Sets the members, as {@code host:port} or URLs. The default is {@code FOLKMOOT_ENDPOINTS}. */
    public ClientBuilder endpoints(List<String> endpoints) {
        this.endpoints = List.copyOf(endpoints);
        return this;
    }

    public ClientBuilder auth(String user, String password) {
        this.user = user;
        this.password = password;
        return this;
    }

    /** Logs in with the first line that a shell command prints, such as a short-lived token. Each login runs it again. */
    public ClientBuilder authCommand(String user, String passwordCommand) {
        this.user = user;
        this.passwordCommand = passwordCommand;
        return this;
    }

    public ClientBuilder tls(Tls tls) {
        this.tls = tls.toNative();
        return this;
    }

    /**
     * Sets the environment, such as {@code prod}, whose keys, services, configurations and jobs are separate from all
     * others. The default is {@code FOLKMOOT_ENVIRONMENT}, and the empty name selects none.
     */
    public ClientBuilder environment(String name) {
        environment = name;
        return this;
    }

    /** Adds this prefix to all keys. */
    public ClientBuilder namespace(String prefix) {
        namespace = Bytes.of(prefix).array;
        return this;
    }

    /** Sets the timeout of one connection attempt; 2 s by default. */
    public ClientBuilder connectTimeout(Duration timeout) {
        connectTimeout = Checks.duration(timeout, "connectTimeout");
        return this;
    }

    /** Sets the timeout of a request, including its retries; 5 s by default. */
    public ClientBuilder requestTimeout(Duration timeout) {
        requestTimeout = Checks.duration(timeout, "requestTimeout");
        return this;
    }

    /** Updates the endpoints from the member list at this interval; off by default. */
    public ClientBuilder autoSync(Duration interval) {
        autoSync = Checks.duration(interval, "autoSync");
        return this;
    }

    /** Selects the leases that end about a second after this process dies; by default those of registrations. */
    public ClientBuilder bindLeases(BindLeases leases) {
        bindLeases = Records.toNative(leases);
        return this;
    }

    /**
     * Names this application in all recipes. The default is {@code FOLKMOOT_INSTANCE_ID}, or else an id generated from
     * the pod or host name.
     */
    public ClientBuilder instanceId(String id) {
        instanceId = id;
        return this;
    }

    /**
     * Creates the client without contacting the store.
     *
     * @throws IllegalStateException if the native library is missing, or is for another platform or version
     */
    public Client connectLazy() {
        Calls.open();
        var options = new ConnectOptions(
                endpoints, user, password, passwordCommand, tls, namespace, connectTimeout, requestTimeout, autoSync,
                bindLeases, instanceId, /* programArguments= */ null, environment);
        return new Client(Calls.get(() -> new NativeClient(options)));
    }

    /** Creates the client, and waits for a member to respond. */
    public Client connect() {
        return Calls.await(connectAsync());
    }

    public CompletableFuture<Client> connectAsync() {
        Client client = connectLazy();
        var connected = client.verifyAsync().thenApply(done -> client);
        connected.exceptionally(error -> {
            client.close();
            return null;
        });
        return connected;
    }
}
