package io.folkmoot.spring;

import java.lang.reflect.AnnotatedElement;
import java.lang.reflect.Executable;
import java.lang.reflect.Modifier;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.Consumer;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.beans.BeanUtils;
import org.springframework.beans.factory.BeanCreationException;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.ConfigurationPropertiesBindingPostProcessor;
import org.springframework.boot.context.properties.ConstructorBound;
import org.springframework.boot.context.properties.bind.BindException;
import org.springframework.boot.context.properties.bind.BindMethod;
import org.springframework.boot.context.properties.bind.validation.BindValidationException;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.boot.convert.ApplicationConversionService;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.core.convert.ConverterNotFoundException;
import org.springframework.core.env.AbstractEnvironment;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.core.env.MapPropertySource;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.unit.DataSize;
import org.springframework.validation.FieldError;

/**
 * Binds a configuration to copies of the {@code @ConfigurationProperties}, and resolves each {@code @Value}, in a
 * context of its own. This also covers the beans that would read a change only at the next start, and fail then.
 */
final class BindingCheck {
    static final String REFRESH_SCOPE = "refresh";
    private static final Log LOG = LogFactory.getLog(BindingCheck.class);

    private final ConfigurableApplicationContext context;
    /** Supplies the application's converters and validator; null while no bean may be created. */
    private final BeanFactory helpers;
    /** Each one throws if the environment of its argument does not bind. */
    private final List<Consumer<GenericApplicationContext>> bindings = new ArrayList<>();

    static BindingCheck beforeStart(ConfigurableApplicationContext context) {
        return new BindingCheck(context, null);
    }

    static BindingCheck afterStart(ConfigurableApplicationContext context) {
        return new BindingCheck(context, context.getBeanFactory());
    }

    private BindingCheck(ConfigurableApplicationContext context, BeanFactory helpers) {
        this.context = context;
        this.helpers = helpers;
        for (String name : context.getBeanDefinitionNames()) {
            try {
                addBean(name);
            } catch (RuntimeException | LinkageError unresolved) {
                // Spring reports a class that cannot be loaded if it needs the bean.
            }
        }
    }

    /** Describes each binding that fails with these values. */
    Set<String> faults(Map<String, Object> values) {
        var faults = new TreeSet<String>();
        try (var scratch = new GenericApplicationContext()) {
            scratch.setEnvironment(environmentWith(values));
            scratch.setClassLoader(context.getClassLoader());
            scratch.getBeanFactory().setConversionService(context.getBeanFactory().getConversionService());
            ConfigurationPropertiesBindingPostProcessor.register(scratch);
            scratch.getBeanFactory().setParentBeanFactory(helpers);
            scratch.refresh();

            for (var binding : bindings) {
                try {
                    binding.accept(scratch);
                } catch (RuntimeException error) {
                    var cause = NestedExceptionUtils.getMostSpecificCause(error);
                    if (helpers != null || !(cause instanceof ConverterNotFoundException)) {
                        LOG.warn("configuration does not bind: " + cause);
                        faults.add(describe(error));
                    }
                }
            }
        }
        return faults;
    }

    /** Names the place of an error for publishers. Its message may quote a secret from another property source. */
    static String describe(Throwable error) {
        var root = NestedExceptionUtils.getMostSpecificCause(error);
        String place = "";
        for (var cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof BindValidationException invalid) {
                place += " fields=" + invalid.getValidationErrors().getAllErrors().stream()
                        .map(fault -> fault instanceof FieldError field ? field.getField() : fault.getObjectName())
                        .sorted()
                        .toList();
            } else if (cause instanceof BindException binding) {
                place = " path=\"" + binding.getName() + "\"";
            } else if (cause instanceof UnusableValue value) {
                place = " path=\"" + value.getMessage() + "\"";
            } else if (cause instanceof BeanCreationException creation) {
                place = " bean=" + creation.getBeanName();
            }
        }
        return "a bean rejects it" + place + " error=" + root.getClass().getSimpleName();
    }

    private ConfigurableEnvironment environmentWith(Map<String, Object> values) {
        var environment = new AbstractEnvironment() {};
        var sources = environment.getPropertySources();
        for (var source : context.getEnvironment().getPropertySources()) {
            if (!ConfigurationPropertySources.isAttachedConfigurationPropertySource(source)) {
                sources.addLast(source);
            }
        }
        sources.replace(ConfigSource.NAME, new MapPropertySource(ConfigSource.NAME, values));
        ConfigurationPropertySources.attach(environment);
        return environment;
    }

    private void addBean(String name) {
        var beans = context.getBeanFactory();
        var declared = beans.getType(name, false);
        var definition = (RootBeanDefinition) beans.getMergedBeanDefinition(name);
        boolean isProxy = beans.containsBeanDefinition(ScopedProxyUtils.getTargetBeanName(name));
        boolean isShared = definition.isSingleton() || REFRESH_SCOPE.equals(definition.getScope());
        // Another bean may use properties that exist only later, such as `local.server.port`.
        boolean isDue = helpers != null || (isShared && !definition.isLazyInit());
        if (declared == null || definition.isAbstract() || isProxy || !isDue) {
            return;
        }

        Class<?> type = ClassUtils.getUserClass(declared);
        ReflectionUtils.doWithFields(type,
                field -> addValue(field, field.getType()), field -> !Modifier.isStatic(field.getModifiers()));
        ReflectionUtils.doWithMethods(type,
                method -> addValue(method, method.getParameterTypes()[0]), method -> method.getParameterCount() == 1);
        if (definition.getResolvedFactoryMethod() != null) {
            // A copy of this bean would lack the defaults that its method sets.
            addParameters(definition.getResolvedFactoryMethod());
            return;
        }

        var constructors = type.getDeclaredConstructors();
        for (var constructor : constructors) {
            if (constructors.length == 1 || constructor.isAnnotationPresent(Autowired.class)) {
                addParameters(constructor);
            }
        }
        if (type.isAnnotationPresent(ConfigurationProperties.class)) {
            addProperties(name, type, definition);
        }
    }

    private void addProperties(String name, Class<?> type, RootBeanDefinition definition) {
        if (definition.getAttribute(BindMethod.class.getName()) == BindMethod.VALUE_OBJECT) {
            bindings.add(scratch -> ConstructorBound.from(scratch, name, type));
            return;
        }
        for (var constructor : type.getDeclaredConstructors()) {
            if (constructor.getParameterCount() == 0) {
                bindings.add(scratch -> scratch.getBean(ConfigurationPropertiesBindingPostProcessor.class)
                        .postProcessBeforeInitialization(BeanUtils.instantiateClass(constructor), name));
            }
        }
    }

    private void addParameters(Executable executable) {
        for (var parameter : executable.getParameters()) {
            addValue(parameter, parameter.getType());
        }
    }

    private void addValue(AnnotatedElement element, Class<?> type) {
        var annotation = element.getAnnotation(Value.class);
        if (annotation == null) {
            return;
        }
        boolean hasStandardSyntax = ClassUtils.isPrimitiveOrWrapper(type) || type.isEnum()
                || type == Duration.class || type == DataSize.class;
        bindings.add(scratch -> {
            try {
                String text = scratch.getEnvironment().resolveRequiredPlaceholders(annotation.value());
                if (hasStandardSyntax && !text.contains("#{")) {
                    ApplicationConversionService.getSharedInstance().convert(text, type);
                }
            } catch (RuntimeException error) {
                // The default behind the colon may be a secret.
                throw new UnusableValue(annotation.value().replaceFirst("(?s).*?\\$\\{([^:}]*).*", "$1"), error);
            }
        });
    }

    /** A {@code @Value} is missing, or has the wrong type. The message is the name of its first property. */
    @SuppressWarnings("serial")
    private static final class UnusableValue extends RuntimeException {
        UnusableValue(String property, Throwable cause) {
            super(property, cause);
        }
    }
}
