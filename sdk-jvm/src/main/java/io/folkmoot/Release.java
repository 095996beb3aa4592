package io.folkmoot;

import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * One numbered change of a configuration.
 *
 * @param number Position in the history of the namespace, from 1.
 * @param target The readers of a rollout, such as {@code zone=eu 10%}, or the release that a rollback restored; else
 * empty.
 * @param timeMs Time of the release, in milliseconds since 1970. A change from outside has none on etcd.
 * @param author The user that the store has authenticated. Without a login, and on etcd, the stated author.
 * @param statedAuthor Beside an authenticated author: {@code FOLKMOOT_AUTHOR} of the publisher, or {@code user@host}.
 * Else empty.
 * @param message The publisher's description.
 * @param paths Paths of the changed items.
 * @param revision Revision of the store that contains the release.
 * @param rejectedBy Id of the reader that has rejected it; else empty.
 * @param reason That reader's reason.
 */
public record Release(
        long number, ReleaseKind kind, String target, @Nullable Long timeMs, String author, String statedAuthor,
        String message, List<String> paths, long revision, ReleaseState state, String rejectedBy, String reason) {}
