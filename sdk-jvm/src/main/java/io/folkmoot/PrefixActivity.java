package io.folkmoot;

/**
 * The requests to one prefix. A transaction counts for its first key.
 *
 * @param prefix Up to two leading directories, or a key without any. Empty for the prefixes beyond the first 4,096.
 * @param writtenBytes Size of the write requests.
 */
public record PrefixActivity(String prefix, long reads, long writes, long writtenBytes) {}
