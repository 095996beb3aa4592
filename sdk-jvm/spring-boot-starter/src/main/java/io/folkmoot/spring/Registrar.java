package io.folkmoot.spring;

import io.folkmoot.Client;
import io.folkmoot.Health;
import io.folkmoot.LifecycleVariables;
import io.folkmoot.NewInstance;
import io.folkmoot.Registration;
import io.folkmoot.Registry;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ApplicationListener;
import org.springframework.context.SmartLifecycle;
import org.springframework.util.Assert;

/**
 * Registers the application once it is ready. The default phase stops before that of the web server, so the instance
 * drains while its port is open.
 */
final class Registrar implements SmartLifecycle, ApplicationListener<AvailabilityChangeEvent<ReadinessState>> {
    private static final Log LOG = LogFactory.getLog(Registrar.class);

    /** A bean that follows the registration. It keeps Spring Cloud's types, which are optional, out of this class. */
    interface Observer {
        void beforeRegistration();

        void afterRegistration();
    }

    private final ApplicationContext context;
    private final Client client;
    private final Registry registry;
    private final FolkmootProperties.Registration options;
    private final LifecycleVariables variables;
    private final Map<String, String> attrs;
    private volatile String chosenHost;
    private volatile Registration registration;
    private boolean isRunning, isReady;

    Registrar(ApplicationContext context, Client client, FolkmootProperties properties, LifecycleVariables variables) {
        this.context = context;
        this.client = client;
        this.variables = variables;
        registry = client.registry(properties.namespace());
        options = properties.registration();
        attrs = new ConcurrentHashMap<>(options.attrs());
    }

    @Override
    public synchronized void onApplicationEvent(AvailabilityChangeEvent<ReadinessState> event) {
        // A context also receives the events of its children, such as the management server.
        if (!(event.getSource() instanceof ApplicationContext source) || source == context) {
            isReady = event.getState() == ReadinessState.ACCEPTING_TRAFFIC;
            update();
        }
    }

    @Override
    public synchronized void start() {
        isRunning = true;
        update();
    }

    @Override
    public synchronized void stop() {
        isRunning = false;
        if (registration != null) {
            try (Registration closing = registration) {
                registration = null;
                LOG.info("draining id=" + closing.id());
            }
        }
    }

    @Override
    public synchronized boolean isRunning() {
        return isRunning;
    }

    private void update() {
        if (registration != null) {
            registration.setHealth(isReady ? Health.UP : Health.DRAINING, "application refuses traffic");
        } else if (isRunning && isReady) {
            register();
        }
    }

    /** Returns null unless the instance is registered. */
    String id() {
        Registration current = registration;
        return current == null ? null : current.id();
    }

    String service() {
        return options.service() != null ? options.service() : property("spring.application.name");
    }

    /** Returns the host as in a URL. */
    String host() {
        String host = variables.host() != null ? variables.host() : options.host();
        if (host == null) {
            host = chosenHost != null ? chosenHost : chooseHost(/* port= */ null);
        }
        return host.contains(":") ? "[" + host + "]" : host;
    }

    /** Returns a negative number if there is no port yet. */
    int port() {
        Integer port = variables.port() != null ? variables.port() : options.port();
        return port != null ? port : listeningPort();
    }

    private int listeningPort() {
        return context.getEnvironment().getProperty("local.server.port", Integer.class, -1);
    }

    /** Fails if callers can't reach the web server. With a port, the host must accept a connection there. */
    private String chooseHost(Integer port) {
        String bound = property("server.address");
        chosenHost = client.advertisedHost(bound == null || bound.isEmpty() ? List.of() : List.of(bound), port);
        return chosenHost;
    }

    /** Returns the attributes of the next registration, which the caller may change. */
    Map<String, String> attrs() {
        return attrs;
    }

    private String property(String name) {
        return context.getEnvironment().getProperty(name);
    }

    private void register() {
        if (port() < 0) {
            return;
        }
        String service = service();
        Assert.state(service != null,
                "service has no name, set spring.application.name or folkmoot.registration.enabled=false");
        if (variables.isPassive()) {
            LOG.warn("FOLKMOOT_PASSIVE is set, so the instance is not registered service=" + service);
            return;
        }
        if (variables.host() == null && options.host() == null) {
            chooseHost(listeningPort() > 0 ? listeningPort() : null);
        }

        List<Observer> observers = List.copyOf(context.getBeansOfType(Observer.class).values());
        observers.forEach(Observer::beforeRegistration);

        String address = host() + ":" + port();
        var instance = NewInstance.of(service, address).id(options.id()).onConflict(options.onConflict())
                .drain(variables.drain() != null ? variables.drain() : options.drain()).ttl(options.ttl())
                .weight(options.weight()).zone(options.zone()).version(options.version());
        instance.health(ReadinessCheck.of(context));
        options.tags().forEach(instance::tag);
        attrs.forEach(instance::attr);
        registration = registry.register(instance);
        LOG.info("registered service=" + service + " id=" + registration.id() + " address=" + address);
        observers.forEach(Observer::afterRegistration);
    }
}
