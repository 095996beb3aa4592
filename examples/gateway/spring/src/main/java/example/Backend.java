package example;

import io.folkmoot.Client;
import io.folkmoot.NewInstance;
import io.folkmoot.OnConflict;
import io.folkmoot.Registration;
import java.time.Duration;
import org.springframework.boot.ApplicationArguments;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;

/**
 * A backend of the gateway, in Spring Boot: {@code java -jar backend.jar ENDPOINTS ID}.
 *
 * <p>A {@link SmartLifecycle} starts after the web server and stops before it. So the instance is registered only while
 * its port is open, and drains before the port closes.
 */
@SpringBootApplication(proxyBeanMethods = false)
@RestController
public class Backend implements SmartLifecycle {
    private final Client client;
    private final Environment environment;
    private final String id;
    private volatile Registration registration;

    Backend(Client client, Environment environment, ApplicationArguments arguments) {
        this.client = client;
        this.environment = environment;
        id = arguments.getNonOptionArgs().get(1);
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Backend.class, arguments);
    }

    @Bean
    static Client folkmoot(ApplicationArguments arguments) {
        return Client.connect(arguments.getNonOptionArgs().get(0));
    }

    @GetMapping("/**")
    String greet() {
        return "hello from " + id + ", in Java\n";
    }

    @Override
    public void start() {
        String address = "127.0.0.1:" + environment.getProperty("local.server.port");
        // Warm up before registering. The first request is slow because it loads many classes, and a balancer that saw
        // that latency would avoid this instance for a minute.
        RestClient.builder().requestFactory(new SimpleClientHttpRequestFactory()).build()
                .get().uri("http://" + address).retrieve().body(String.class);
        // The id stays the same after a restart, so the new process replaces the record of a crashed one.
        var instance = NewInstance.of("greeter", address).id(id).onConflict(OnConflict.TAKEOVER);
        registration = client.registry("example").register(instance.drain(Duration.ofSeconds(2)));
        System.out.println("registered " + id + " at " + address);
    }

    @Override
    public void stop() {
        System.out.println("draining " + id);
        registration.close();
        registration = null;
    }

    @Override
    public boolean isRunning() {
        return registration != null;
    }
}
