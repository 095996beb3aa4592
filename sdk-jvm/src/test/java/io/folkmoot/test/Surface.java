package io.folkmoot.test;

import io.folkmoot.Client;
import java.io.File;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.*;
import java.util.regex.Pattern;

/** Prints the public names of the SDK for {@code java} or {@code kotlin} as JSON, for {@code folkmoot-parity}. */
public final class Surface {
    private static final Set<String> IMPLIED = Set.of("equals", "hashCode", "toString", "values", "valueOf");
    /** Classes that Kotlin replaces with named arguments, lambdas and flows. */
    private static final Set<String> JAVA_ONLY =
            Set.of("ClientBuilder", "ConfigBuilder", "NewInstance", "EventStream", "Decoder", "Work", "Filter",
                    "AcquireOptions", "PublishOptions", "JobOptions", "RecurringWork", "Declarations",
                    "LifecycleVariables");

    private final Map<String, Set<String>> names = new TreeMap<>();

    public static void main(String[] arguments) throws Exception {
        var classes = classes("io.folkmoot");
        if (arguments[0].equals("kotlin")) {
            classes.keySet().removeAll(JAVA_ONLY);
            classes.putAll(classes("io.folkmoot.kotlin"));
        }
        var surface = new Surface();
        classes.forEach(surface::add);
        System.out.println(Protocol.getGson().toJson(surface.names));
    }

    /** Returns the public classes of a package, by their simple names. */
    static Map<String, Class<?>> classes(String name) throws Exception {
        var root = new File(Client.class.getProtectionDomain().getCodeSource().getLocation().toURI());
        var classes = new TreeMap<String, Class<?>>();
        for (String file : new File(root, name.replace('.', '/')).list()) {
            if (file.matches("\\w+(?<!Kt)\\.class")) {
                Class<?> type = Class.forName(name + "." + file.replace(".class", ""));
                if (Modifier.isPublic(type.getModifiers())) {
                    classes.put(type.getSimpleName(), type);
                }
            }
        }
        return classes;
    }

    private Set<String> add(String name) {
        return names.computeIfAbsent(name, absent -> new TreeSet<>());
    }

    private void add(String name, Class<?> type) {
        add(name);
        for (Object constant : type.isEnum() ? type.getEnumConstants() : new Object[0]) {
            add(name + "." + constant);
        }
        for (Class<?> nested : type.getDeclaredClasses()) {
            if (Modifier.isPublic(nested.getModifiers())) {
                add(nested.getSimpleName().equals("Companion") ? name : name + "." + nested.getSimpleName(), nested);
            }
        }
        for (Method method : type.getMethods()) {
            boolean isOurs = method.getDeclaringClass().getName().startsWith("io.folkmoot");
            if (isOurs && !method.getName().contains("$") && !IMPLIED.contains(method.getName())) {
                Set<String> parameters = add(name + "." + sourceName(method));
                Arrays.stream(method.getParameters()).forEach(parameter -> parameters.add(parameter.getName()));
                // Options are methods of the types that a method takes or returns.
                Pattern.compile("io\\.folkmoot\\.(Get|Put|Delete|Watch|NewInstance|Filter|\\w+Options|\\w+Builder)\\b")
                        .matcher(method.toGenericString()).results().forEach(found -> parameters.add(found.group(1)));
            }
        }
    }

    /** Strips the {@code Async} suffix, Kotlin's name mangling for value classes, and the {@code get} prefix. */
    private static String sourceName(Method method) {
        String name = method.getName().replaceAll("Async$|-.*", "");
        return name.matches("get[A-Z].*") ? Character.toLowerCase(name.charAt(3)) + name.substring(4) : name;
    }
}
