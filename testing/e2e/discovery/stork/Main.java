package discovery;

import io.smallrye.stork.Stork;
import io.smallrye.stork.api.Metadata;
import io.smallrye.stork.api.ServiceDefinition;
import io.smallrye.stork.api.ServiceInstance;
import io.smallrye.stork.impl.ConsulMetadataKey;
import io.smallrye.stork.integration.DefaultStorkInfrastructure;
import io.smallrye.stork.servicediscovery.consul.ConsulConfiguration;
import io.smallrye.stork.serviceregistration.consul.ConsulRegistrarConfiguration;
import io.smallrye.stork.serviceregistration.consul.ConsulServiceRegistrar;

/** Registers the service api with the agent at the given port, and prints the ports that Stork finds for it. */
public class Main {
    private static final String HOST = "127.0.0.1";
    private static final int PORT = 8080;
    private static final long PAUSE_MILLISECONDS = 500;

    public static void main(String[] arguments) throws Exception {
        var agentPort = arguments[0];
        var settings = new ConsulRegistrarConfiguration().withConsulHost(HOST).withConsulPort(agentPort);
        var registrar = new ConsulServiceRegistrar(settings, "api", new DefaultStorkInfrastructure());
        var id = Metadata.of(ConsulMetadataKey.class).with(ConsulMetadataKey.META_CONSUL_SERVICE_ID, "first");
        registrar.registerServiceInstance("api", id, HOST, PORT).await().indefinitely();

        Stork.initialize();
        var discovery = new ConsulConfiguration().withConsulHost(HOST).withConsulPort(agentPort);
        var definition = ServiceDefinition.of(discovery.withRefreshPeriod("1S"));
        var service = Stork.getInstance().defineIfAbsent("api", definition).getService("api");

        while (true) {
            var instances = service.getInstances().await().indefinitely();
            System.out.println("ports=" + instances.stream().map(ServiceInstance::getPort).sorted().toList());
            Thread.sleep(PAUSE_MILLISECONDS);
        }
    }
}
