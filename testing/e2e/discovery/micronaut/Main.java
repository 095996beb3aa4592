package discovery;

import io.micronaut.discovery.ServiceInstance;
import io.micronaut.discovery.consul.client.v1.ConsulClient;
import io.micronaut.runtime.Micronaut;
import reactor.core.publisher.Mono;

/** A server that Micronaut registers and configures. Prints a property, and the ports of the service api. */
public class Main {
    private static final long PAUSE_MILLISECONDS = 500;

    public static void main(String[] arguments) throws Exception {
        var context = Micronaut.build(arguments).bootstrapEnvironment(true).deduceEnvironment(false).start();
        System.out.println("greeting=" + context.getRequiredProperty("greeting", String.class));

        var client = context.getBean(ConsulClient.class);
        while (context.isRunning()) {
            var instances = Mono.from(client.getInstances("api")).block();
            System.out.println("ports=" + instances.stream().map(ServiceInstance::getPort).sorted().toList());
            Thread.sleep(PAUSE_MILLISECONDS);
        }
    }
}
