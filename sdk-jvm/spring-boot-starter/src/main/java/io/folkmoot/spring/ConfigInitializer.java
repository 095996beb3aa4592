package io.folkmoot.spring;

import io.folkmoot.Client;
import java.nio.file.Path;
import org.springframework.beans.factory.support.DefaultSingletonBeanRegistry;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;

/**
 * Loads the configuration before Spring evaluates conditions and creates beans. Boot's own hooks for this, such as
 * {@code spring.config.import}, use types that moved between its versions 3 and 4.
 */
final class ConfigInitializer implements ApplicationContextInitializer<ConfigurableApplicationContext> {
    @Override
    public void initialize(ConfigurableApplicationContext context) {
        var binder = Binder.get(context.getEnvironment());
        var properties = binder.bindOrCreate("folkmoot", FolkmootProperties.class);
        var options = properties.config();
        if (!properties.enabled() || options.namespace() == null) {
            return;
        }
        Client client = properties.connect();
        try {
            var builder = client.config(options.namespace()).typed(ConfigSource::flatten);
            options.extending().forEach(builder::extending);
            if (options.cacheDir() != null) {
                builder.cacheDir(Path.of(options.cacheDir()));
            }
            var source = new ConfigSource(context, builder.open());
            context.addApplicationListener(source);
            // Unlike a listener for the closed context, this also runs after a failed start.
            ((DefaultSingletonBeanRegistry) context.getBeanFactory()).registerDisposableBean("folkmootConfig", () -> {
                source.close();
                client.close();
            });
        } catch (RuntimeException error) {
            client.close();
            throw error;
        }
    }
}
