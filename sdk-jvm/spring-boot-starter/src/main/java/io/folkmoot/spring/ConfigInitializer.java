package io.folkmoot.spring;

import org.springframework.beans.factory.support.DefaultSingletonBeanRegistry;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.handler.NoUnboundElementsBindHandler;
import org.springframework.boot.context.properties.source.UnboundElementsSourceFilter;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.util.Assert;

/**
 * Loads the configuration before Spring evaluates conditions and creates beans. Boot's own hooks for this, such as
 * {@code spring.config.import}, use types that moved between its versions 3 and 4.
 */
final class ConfigInitializer implements ApplicationContextInitializer<ConfigurableApplicationContext> {
    @Override
    public void initialize(ConfigurableApplicationContext context) {
        var binder = Binder.get(context.getEnvironment());
        var properties = binder.bindOrCreate("folkmoot", FolkmootProperties.class);
        if (!properties.enabled()) {
            return;
        }

        var refuseUnknown = new NoUnboundElementsBindHandler(BindHandler.DEFAULT, new UnboundElementsSourceFilter());
        var options = binder.bind("folkmoot.config", Bindable.of(FolkmootProperties.Config.class), refuseUnknown);
        if (!options.isBound()) {
            return;
        }
        Assert.notNull(options.get().namespace(),
                "the properties below folkmoot.config have no effect, set folkmoot.config.namespace too");

        var source = new ConfigSource(context, properties.connect(), options.get());
        try {
            source.load();
        } catch (RuntimeException error) {
            source.close();
            throw error;
        }
        context.addApplicationListener(source);
        context.addBeanFactoryPostProcessor(beans -> source.checkBeforeBeansExist());
        // Unlike a listener for the closed context, this also runs after a failed start.
        var singletons = (DefaultSingletonBeanRegistry) context.getBeanFactory();
        singletons.registerDisposableBean("folkmootConfig", source::close);
    }
}
