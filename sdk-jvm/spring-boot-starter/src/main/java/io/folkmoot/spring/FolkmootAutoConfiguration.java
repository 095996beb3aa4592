package io.folkmoot.spring;

import io.folkmoot.Client;
import io.folkmoot.LifecycleVariables;
import io.micrometer.core.instrument.binder.MeterBinder;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Fallback;
import org.springframework.context.annotation.PropertySource;
import reactor.core.publisher.Flux;

/** Provides a {@link Client}, registers the application, finds services, and runs the methods with {@link Every}. */
@AutoConfiguration(beforeName = {
    "org.springframework.cloud.client.CommonsClientAutoConfiguration",
    "org.springframework.cloud.client.ReactiveCommonsClientAutoConfiguration",
})
@ConditionalOnProperty(name = "folkmoot.enabled", matchIfMissing = true)
@EnableConfigurationProperties(FolkmootProperties.class)
public final class FolkmootAutoConfiguration {
    private static final String REGISTRATION = "folkmoot.registration.enabled";
    /** What {@code @EnableDiscoveryClient(autoRegister = false)} sets. */
    private static final String CLOUD_REGISTRATION = "spring.cloud.service-registry.auto-registration.enabled";

    FolkmootAutoConfiguration() {}

    @Bean
    @ConditionalOnMissingBean
    Client folkmootClient(FolkmootProperties properties) {
        return properties.connect();
    }

    @Bean
    @ConditionalOnProperty(name = {REGISTRATION, CLOUD_REGISTRATION}, matchIfMissing = true)
    Registrar folkmootRegistrar(ApplicationContext context, Client client, FolkmootProperties properties) {
        return new Registrar(context, client, properties, LifecycleVariables.read());
    }

    @Bean
    Jobs folkmootJobs(ConfigurableApplicationContext context, Client client) {
        return new Jobs(context, client);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterBinder.class)
    static class WithMicrometer {
        @Bean
        Meters folkmootMeters() {
            return new Meters();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(DiscoveryClient.class)
    @ConditionalOnProperty(name = "spring.cloud.discovery.enabled", matchIfMissing = true)
    @PropertySource("classpath:io/folkmoot/spring/discovery.properties")
    static class WithSpringCloud {
        @Bean
        Heartbeats folkmootHeartbeats(ApplicationContext context) {
            return new Heartbeats(context);
        }

        @Bean
        Discovery folkmootDiscoveryClient(Client client, FolkmootProperties properties, Heartbeats heartbeats) {
            return new Discovery(properties.discoveryRegistry(client), properties.namespace(), heartbeats);
        }

        /** A fallback, because an application that migrates also has the registration of its old registry. */
        @Bean
        @Fallback
        @ConditionalOnProperty(name = {REGISTRATION, CLOUD_REGISTRATION}, matchIfMissing = true)
        CloudRegistration folkmootRegistration(Registrar registrar, ApplicationContext context) {
            return new CloudRegistration(registrar, context);
        }

        @Configuration(proxyBeanMethods = false)
        @ConditionalOnClass(Flux.class)
        static class WithReactor {
            @Bean
            ReactiveDiscovery folkmootReactiveDiscoveryClient(Discovery discovery) {
                return new ReactiveDiscovery(discovery);
            }
        }
    }
}
