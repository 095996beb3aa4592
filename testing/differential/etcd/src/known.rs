//! Known differences between etcd and Folkmoot that the comparison tolerates. Some apply to every etcd version. Others
//! apply only to some versions: where those differ, Folkmoot gives the answer that breaks no program, which is usually
//! the newest. docs/reference/compatibility.md has the rule.
//!
//! Each entry is as narrow as possible. It applies only to the affected etcd versions and requests, and only if the two
//! answers differ. It then changes only the affected fields. The report counts every use.

use folkmoot_proto::etcdserverpb as pb;

use crate::admin::AdminRequest;
use crate::compare;
use crate::reply::{Reply, WatchItem};
use crate::request::{Context, Request};

/// A known difference.
pub struct KnownDifference {
    /// Short name for the report.
    pub name: &'static str,
    /// Reason why the difference is tolerated.
    pub reason: &'static str,
    /// First version of etcd without the difference, as major, minor and patch.
    pub until: [u64; 3],
    /// Makes the affected fields of both answers equal.
    pub normalize: fn(&Request, &Context, &mut Reply, &mut Reply),
}

/// Value of [`KnownDifference::until`] for differences that every version has.
const EVER: [u64; 3] = [u64::MAX; 3];

/// Name of the difference in which etcd returns an old hash, with the compacted revision of that time.
pub const HASH_OF_REVISION_0: &str = "hash-of-revision-0";

/// All known differences, in the order in which they are applied.
pub const TABLE: &[KnownDifference] = &[
    KnownDifference {
        name: "limit-cuts-a-tie",
        reason: "Go's sort is not stable: the keys that a limit selects among equal sort values are undefined",
        until: EVER,
        normalize: |request, _, left, right| {
            for reply in [left, right] {
                compare::each_range(request, reply, &mut compare::blank_last_tie);
            }
        },
    },
    KnownDifference {
        name: "caller-first",
        reason: "Folkmoot checks the caller before the request, and etcd sometimes after it",
        until: EVER,
        normalize: |_, _, left, right| {
            let are_errors = matches!((&*left, &*right), (Reply::Error { .. }, Reply::Error { .. }));
            if are_errors && (has_message(right, &[INVALID_TOKEN]) || has_message(left, &[LONG_PASSWORD])) {
                *left = right.clone();
            }
        },
    },
    KnownDifference {
        name: "empty-txn",
        reason: "Folkmoot requires a user for every transaction, and etcd none for one that does nothing",
        until: EVER,
        normalize: |request, _, left, right| {
            if matches!(request, Request::Txn(txn) if *txn == pb::TxnRequest::default())
                && has_message(right, &[NO_USER])
            {
                *left = right.clone();
            }
        },
    },
    KnownDifference {
        name: "nameless-user",
        reason: "etcd treats a caller without a login as the user with the empty name, who may read that user",
        until: EVER,
        normalize: |request, _, left, right| {
            let is_nameless =
                matches!(request, Request::Admin(AdminRequest::UserGet(get)) if get.name.is_empty());
            if is_nameless && has_message(left, &[USER_NOT_FOUND]) && has_message(right, &[NO_USER]) {
                *left = right.clone();
            }
        },
    },
    KnownDifference {
        name: "keys-only-lease",
        reason: "since 3.7, etcd omits the lease with keys_only unless it sorts by value (etcd#22209); Folkmoot returns it, as older versions do",
        until: EVER,
        normalize: |request, context, left, right| {
            if context.reference < [3, 7, 0] {
                return;
            }
            for reply in [left, right] {
                compare::each_range(request, reply, &mut |range, response| {
                    let by_value = range.sort_target == 4;
                    if range.keys_only && !by_value {
                        response.kvs.iter_mut().for_each(|kv| kv.lease = 0);
                    }
                });
            }
        },
    },
    KnownDifference {
        name: "hash-revision",
        reason: "HashKVResponse.hash_revision exists since etcd 3.6",
        until: [3, 6, 0],
        normalize: |_, _, left, right| {
            if let (Reply::HashKv(left), Reply::HashKv(right)) = (left, right)
                && (left.hash_revision == 0 || right.hash_revision == 0)
            {
                left.hash_revision = 0;
                right.hash_revision = 0;
            }
        },
    },
    KnownDifference {
        name: "hash-at-compacted",
        reason: "etcd 3.4 rejects HashKV at exactly the compacted revision; newer etcd also returns the hashes of earlier compactions, until it is restarted",
        until: EVER,
        normalize: |request, context, left, right| {
            let Request::HashKv(hash) = request else { return };
            let known = match (&*left, &*right) {
                (Reply::HashKv(_), right) => has_message(right, &[COMPACTED]),
                (left, Reply::HashKv(_)) => {
                    has_message(left, &[COMPACTED]) && hash.revision == context.compacted
                }
                _ => false,
            };
            if known && (1..=context.compacted).contains(&hash.revision) {
                *left = right.clone();
            }
        },
    },
    KnownDifference {
        name: HASH_OF_REVISION_0,
        reason: "after a compaction at revision 0, newer etcd returns the hash of that time also for revision 0, which stands for the current one",
        until: EVER,
        normalize: |request, _, left, right| {
            if let (Request::HashKv(pb::HashKvRequest { revision: 0 }), Reply::HashKv(theirs)) =
                (request, &*left)
                && (theirs.hash_revision, theirs.compact_revision) == (0, -1)
                && matches!(right, Reply::HashKv(ours) if ours.compact_revision >= 0)
            {
                *left = right.clone();
            }
        },
    },
    KnownDifference {
        name: "txn-check-order",
        reason: "if a transaction has several errors, etcd 3.4 returns those of puts first, and a missing key before a missing lease; newer etcd checks the operations in order, and the lease first",
        until: [3, 7, 0],
        normalize: |request, _, left, right| {
            let of_put = has_message(left, &[KEY_NOT_FOUND, LEASE_NOT_FOUND]);
            if matches!(request, Request::Txn(_))
                && of_put
                && has_message(right, &[COMPACTED, FUTURE, LEASE_NOT_FOUND])
            {
                *left = right.clone();
            }
        },
    },
    KnownDifference {
        name: "compacted-tombstone",
        reason: "etcd up to 3.5.15 removes a deletion at exactly the compacted revision, sooner or later; newer etcd keeps it",
        until: [3, 5, 16],
        normalize: |_, context, left, right| {
            for reply in [left, right] {
                let Reply::Watched(logs) = reply else { continue };
                for log in logs {
                    log.items.retain(|item| !is_deletion_at(item, context.compacted));
                }
            }
        },
    },
    KnownDifference {
        name: "sort-option",
        reason: "etcd 3.4 ignores an unknown sort order; newer etcd rejects the request",
        until: [3, 5, 0],
        normalize: |request, _, left, right| {
            let Request::Range(range) = request else { return };
            let unknown = !(0..=2).contains(&range.sort_order) || !(0..=4).contains(&range.sort_target);
            let ignored = matches!(left, Reply::Range(_)) || has_message(left, &[COMPACTED, FUTURE]);
            if unknown && ignored && has_message(right, &[SORT_OPTION]) {
                *left = right.clone();
            }
        },
    },
    KnownDifference {
        name: "negative-watch",
        reason: "etcd 3.4 accepts a negative start revision and cancels at once; newer etcd rejects it",
        until: [3, 5, 0],
        normalize: |request, _, left, right| {
            if !matches!(request, Request::Watch { create, .. } if create.start_revision < 0) {
                return;
            }
            if let (Reply::Watched(old), Reply::Watched(new)) = (&mut *left, &*right) {
                let last =
                    |logs: &[crate::reply::WatcherLog]| logs.last().and_then(|log| log.items.last().cloned());
                // If the range is empty as well, etcd 3.4 rejects the watcher for that reason.
                let canceled =
                    matches!(last(old), Some(WatchItem::Canceled { .. } | WatchItem::Rejected { .. }));
                let refused =
                    matches!(last(new), Some(WatchItem::Rejected { reason, .. }) if reason == COMPACTED);
                if canceled && refused {
                    *left = right.clone();
                }
            }
        },
    },
];

/// Error of newer versions of etcd for an unknown sort order or target.
const SORT_OPTION: &str = "etcdserver: invalid sort option";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
const LONG_PASSWORD: &str = "bcrypt: password length exceeds 72 bytes";
const USER_NOT_FOUND: &str = "etcdserver: user name not found";
const NO_USER: &str = "etcdserver: user name is empty";
const KEY_NOT_FOUND: &str = "etcdserver: key not found";
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";

fn has_message(reply: &Reply, messages: &[&str]) -> bool {
    matches!(reply, Reply::Error { message, .. } if messages.contains(&message.as_str()))
}

fn is_deletion_at(item: &WatchItem, revision: i64) -> bool {
    let at = |kv: &folkmoot_proto::mvccpb::KeyValue| kv.mod_revision == revision;
    matches!(item, WatchItem::Event(event) if event.r#type == 1 && event.kv.as_ref().is_some_and(at))
}
