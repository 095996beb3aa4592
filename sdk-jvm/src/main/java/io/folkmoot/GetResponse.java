package io.folkmoot;

import java.util.Iterator;
import java.util.List;

/** The result of a read. {@code count} ignores the limit, and {@code more} is set if the limit left keys out. */
public record GetResponse(Header header, List<KeyValue> kvs, boolean more, long count)
        implements OpResponse, Iterable<KeyValue> {
    @Override
    public Iterator<KeyValue> iterator() {
        return kvs.iterator();
    }
}
