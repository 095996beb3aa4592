package io.folkmoot;

import java.math.BigInteger;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.function.Function;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/**
 * Makes a number field reject {@code 0400} and accept {@code 0o400} (CF-11).
 *
 * <p>Both arrive as strings. Jackson, Gson and kotlinx.serialization would read the first as 400, and can't read the
 * second. A decoder doesn't reveal the types of its fields, so this class calls it with other values in their place.
 */
record OctalDecoder<T>(Decoder<T> decoder, boolean asWritten) implements Decoder<T> {
    private static final Pattern AMBIGUOUS = Pattern.compile(" *[-+]?0+[1-7][0-7]{1,21} *");
    private static final Pattern OCTAL = Pattern.compile("[-+]?0o[0-7]{1,22}");
    private static final Pattern TOKEN = Pattern.compile("\"((?:[^\"\\\\]++|\\\\.)*+)\"(:?)|[\\[\\]{},]");
    private static final int OCTAL_RADIX = 8;
    /** Each field costs a few calls of the decoder. */
    private static final int FIELDS_MAX = 1000;

    /** A string in the JSON text. Its field is its path without the indexes of lists. */
    private record Value(String text, int start, int end, String path, String field) {}

    @Override
    public T decode(String json) throws Exception {
        return decoder.decode(withOctalNumbers(json));
    }

    @Override
    public List<String> unused(String json) throws Exception {
        return decoder.unused(withOctalNumbers(json));
    }

    /** Throws if a number field takes a value such as {@code 0400}. The native client adds the advice. */
    void checkLeadingZeros(String written) {
        String json = withOctalNumbers(written);
        List<Value> values = find(json, AMBIGUOUS);
        Function<Value, String> word = value -> "\"x\"";
        if (values.isEmpty() || fits(replace(json, values, word))) {
            return;
        }

        // Each library reads one of these spellings as a number. A string field for digits rejects both.
        Function<Value, String> signed = value -> String.format(Locale.ROOT, "\" %+d\"", decimal(value));
        Function<Value, String> withExponent = value -> "\"" + decimal(value) + "e+0\"";
        for (List<Value> field : byField(values)) {
            boolean takesNumber = fits(replace(json, field, signed)) || fits(replace(json, field, withExponent));
            if (takesNumber && !fits(replace(json, field, word))) {
                throw new IllegalArgumentException("ambiguous number path=\"" + field.get(0).path() + "\"");
            }
        }
    }

    private static BigInteger decimal(Value value) {
        return new BigInteger(value.text().trim());
    }

    /** Converts strings such as {@code 0o400} to numbers, except for the fields that accept the string. */
    private String withOctalNumbers(String json) {
        List<Value> numbers = asWritten ? find(json, OCTAL) : List.of();
        if (numbers.isEmpty() || fits(json)) {
            return json;
        }

        Function<Value, String> number =
                value -> new BigInteger(value.text().replace("0o", ""), OCTAL_RADIX).toString();
        for (List<Value> field : byField(numbers)) {
            var others = new ArrayList<>(numbers);
            others.removeAll(new HashSet<>(field));
            if (fits(replace(json, others, number))) {
                numbers = others;
            }
        }
        return replace(json, numbers, number);
    }

    private boolean fits(String json) {
        try {
            return decoder.decode(json) != null;
        } catch (Exception misfit) {
            return false;
        }
    }

    private static Collection<List<Value>> byField(List<Value> values) {
        Map<String, List<Value>> fields =
                values.stream().collect(Collectors.groupingBy(Value::field, LinkedHashMap::new, Collectors.toList()));
        if (fields.size() > FIELDS_MAX) {
            throw new IllegalArgumentException("too many fields look octal, use a list limit=" + FIELDS_MAX);
        }
        return fields.values();
    }

    private static String replace(String json, List<Value> values, Function<Value, String> replacement) {
        var result = new StringBuilder();
        int end = 0;
        for (Value value : values) {
            result.append(json, end, value.start()).append(replacement.apply(value));
            end = value.end();
        }
        return result.append(json, end, json.length()).toString();
    }

    /** Returns the matching strings of compact JSON, in order. */
    private static List<Value> find(String json, Pattern pattern) {
        var found = new ArrayList<Value>();
        // The current key of each open object, and the current index of each open list.
        var steps = new ArrayDeque<Object>();

        for (var token = TOKEN.matcher(json); token.find(); ) {
            switch (json.charAt(token.start())) {
                case '{' -> steps.addLast("");
                case '[' -> steps.addLast(0);
                case '}', ']' -> steps.removeLast();
                case ',' -> steps.addLast(steps.removeLast() instanceof Integer index ? index + 1 : "");
                default -> {
                    String text = token.group(1);
                    boolean isKey = !token.group(2).isEmpty();
                    if (isKey) {
                        steps.removeLast();
                        steps.addLast(text);
                    } else if (pattern.matcher(text).matches()) {
                        String path = steps.stream().map(Object::toString).collect(Collectors.joining("/"));
                        String field = steps.stream().filter(String.class::isInstance).toList().toString();
                        found.add(new Value(text, token.start(), token.end(), path, field));
                    }
                }
            }
        }
        return found;
    }
}
