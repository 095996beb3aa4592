package io.folkmoot.spring;

import java.net.URI;
import java.util.Map;
import org.springframework.cloud.client.DefaultServiceInstance;
import org.springframework.cloud.client.discovery.event.InstancePreRegisteredEvent;
import org.springframework.cloud.client.discovery.event.InstanceRegisteredEvent;
import org.springframework.cloud.client.serviceregistry.Registration;
import org.springframework.context.ApplicationEventPublisher;

/** Describes the application's own instance to Spring Cloud, and publishes the events around its registration. */
final class CloudRegistration implements Registration, Registrar.Observer {
    private final Registrar registrar;
    private final ApplicationEventPublisher publisher;

    CloudRegistration(Registrar registrar, ApplicationEventPublisher publisher) {
        this.registrar = registrar;
        this.publisher = publisher;
    }

    @Override
    public void beforeRegistration() {
        publisher.publishEvent(new InstancePreRegisteredEvent(this, this));
    }

    @Override
    public void afterRegistration() {
        publisher.publishEvent(new InstanceRegisteredEvent<Registration>(this, this));
    }

    /** Returns null until the instance is registered. */
    @Override
    public String getInstanceId() {
        return registrar.id();
    }

    @Override
    public String getServiceId() {
        return registrar.service();
    }

    @Override
    public String getHost() {
        return registrar.host();
    }

    /** Returns -1 until the port is known. */
    @Override
    public int getPort() {
        return registrar.port();
    }

    @Override
    public boolean isSecure() {
        return Boolean.parseBoolean(getMetadata().get("secure"));
    }

    @Override
    public URI getUri() {
        return new DefaultServiceInstance(getInstanceId(), getServiceId(), getHost(), getPort(), isSecure()).getUri();
    }

    /** Returns the attributes, which can be changed until the instance is registered. */
    @Override
    public Map<String, String> getMetadata() {
        return registrar.attrs();
    }
}
