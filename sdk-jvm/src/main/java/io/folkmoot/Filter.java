package io.folkmoot;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** Conditions that an instance must all meet. It may have further tags and attributes. */
public final class Filter {
    private final List<String> tags = new ArrayList<>();
    private final Map<String, String> attrs = new HashMap<>();
    private String version, zone;

    /** Creates a filter that accepts every instance. */
    public Filter() {}

    public Filter version(@Nullable String version) {
        this.version = version;
        return this;
    }

    public Filter zone(@Nullable String zone) {
        this.zone = zone;
        return this;
    }

    public Filter tag(String tag) {
        tags.add(tag);
        return this;
    }

    public Filter attr(String name, String value) {
        attrs.put(name, value);
        return this;
    }

    io.folkmoot.internal.records.Filter toNative() {
        return new io.folkmoot.internal.records.Filter(version, zone, tags, attrs);
    }
}
