package io.folkmoot;

import java.util.Iterator;
import java.util.List;

/** All watched changes of one revision. */
public record WatchBatch(long revision, List<Event> events) implements Iterable<Event> {
    @Override
    public Iterator<Event> iterator() {
        return events.iterator();
    }
}
