package example;

import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;

/**
 * A backend of the gateway, in Spring Boot: {@code java -jar backend.jar --folkmoot.endpoints=ENDPOINTS
 * --greeter.name=ID}. The starter registers and drains it; see {@code application.properties}.
 */
@SpringBootApplication(proxyBeanMethods = false)
@RestController
public class Backend {
    private final String name;

    Backend(Environment environment) {
        name = environment.getRequiredProperty("greeter.name");
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Backend.class, arguments);
    }

    @GetMapping("/**")
    String greet() {
        return "hello from " + name + ", in Java\n";
    }

    /**
     * Sends one request before the application is ready. The first request is slow because it loads many classes, and a
     * balancer that saw that latency would avoid this instance for a minute.
     */
    @Bean
    static ApplicationRunner warmUp(Environment environment) {
        return arguments -> RestClient.builder().requestFactory(new SimpleClientHttpRequestFactory()).build()
                .get().uri("http://127.0.0.1:" + environment.getProperty("local.server.port"))
                .retrieve().body(String.class);
    }
}
