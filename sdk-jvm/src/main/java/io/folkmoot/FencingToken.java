package io.folkmoot;

/** Identifies one holder of a lock. A protected resource must reject a revision below the highest it has seen. */
public record FencingToken(long clusterId, long revision, Bytes key) implements Comparable<FencingToken> {
    /** Compares the revisions. To put a token into JSON or a header, use {@link #revision}. */
    @Override
    public int compareTo(FencingToken other) {
        return Long.compare(revision, other.revision);
    }
}
