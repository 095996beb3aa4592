package io.folkmoot;

import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Finds the top-level names of a configuration that a decoder ignores.
 *
 * <p>A decoder doesn't reveal its fields, so this class gives it a value that no typed field accepts.
 */
final class UnusedNames {
    private static final Pattern TOKEN = Pattern.compile("\"((?:[^\"\\\\]++|\\\\.)*+)\"(:?)|[\\[\\]{},]");
    private static final String MISFIT = "[[{\"\":[]}],0]";
    /** Each costs a call of the decoder. */
    private static final int TRIALS_MAX = 100;
    /** The text that all trials may decode. They count towards the validator's time limit. */
    private static final int TRIAL_CHARS_MAX = 2 << 20;

    /** A top-level name, and the position of its value. */
    private record Entry(String name, int start, int end) {}

    private UnusedNames() {}

    static List<String> of(Decoder<?> decoder, String json) throws Exception {
        Object model = decoder.decode(json);
        if (model instanceof Map) {
            return List.of();
        }

        // Without its own `equals`, a model can't show that a field took the value.
        boolean isComparable = model.equals(decoder.decode(json));
        Set<String> fields = fieldsOf(model.getClass());
        return entries(json).stream()
                .filter(entry -> !fields.contains(letters(entry.name())))
                .limit(Math.min(TRIALS_MAX, TRIAL_CHARS_MAX / json.length()))
                .filter(entry -> ignores(decoder, json, entry, isComparable ? model : null))
                .map(Entry::name)
                .toList();
    }

    private static boolean ignores(Decoder<?> decoder, String json, Entry entry, Object model) {
        try {
            Object trial = decoder.decode(json.substring(0, entry.start()) + MISFIT + json.substring(entry.end()));
            return model == null || model.equals(trial);
        } catch (Exception misfit) {
            return false;
        }
    }

    private static Set<String> fieldsOf(Class<?> model) {
        Set<String> names = new HashSet<>();
        for (Class<?> type = model; type != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                names.add(letters(field.getName()));
            }
        }
        return names;
    }

    private static String letters(String name) {
        return name.replaceAll("[-_]", "").toLowerCase(Locale.ROOT);
    }

    /** Returns the entries of an object in compact JSON. */
    private static List<Entry> entries(String json) {
        List<Entry> entries = new ArrayList<>();
        int depth = 0;
        String name = null;
        int start = 0;
        for (Matcher token = TOKEN.matcher(json); token.find(); ) {
            char first = json.charAt(token.start());
            if (depth == 1 && first == '"' && !token.group(2).isEmpty()) {
                name = token.group(1);
                start = token.end();
            } else if (depth == 1 && name != null && (first == ',' || first == '}')) {
                entries.add(new Entry(name, start, token.start()));
            }

            if (first == '{' || first == '[') {
                depth++;
            } else if (first == '}' || first == ']') {
                depth--;
            }
        }
        return entries;
    }
}
