package io.folkmoot.spring;

import static org.junit.jupiter.api.Assertions.*;

import io.folkmoot.Client;
import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.Import;

class MetersTest extends WithApplications {
    @Import(FolkmootAutoConfiguration.class)
    static class Application {}

    @Test
    void aSeriesThatAppearsAfterTheBindingReachesTheRegistryAndFollowsItsValue() throws Exception {
        var context = start(Application.class);
        var registry = new SimpleMeterRegistry();
        // Actuator does this with each bean of the type.
        context.getBean(MeterBinder.class).bindTo(registry);
        assertNotNull(registry.find("folkmoot.session.losses").tag("reason", "expired").functionCounter());

        var waiting = registry.find("folkmoot.lock.waiting").tag("name", "metered");
        var held = client.lock("metered");
        var next = context.getBean(Client.class).lockAsync("metered");
        eventually(() -> waiting.gauge() != null && waiting.gauge().value() == 1);
        held.close();
        next.get().close();

        var waits = registry.find("folkmoot.lock.waits").tags("name", "metered", "outcome", "acquired");
        eventually(() -> waiting.gauge().value() == 0 && waits.functionCounter() != null
                && waits.functionCounter().count() == 2);
        var time = registry.get("folkmoot.lock.wait.time").tag("name", "metered").functionCounter();
        assertEquals("seconds", time.getId().getBaseUnit());
    }
}
