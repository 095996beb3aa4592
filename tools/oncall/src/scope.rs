//! The keys that a caller may read.
//!
//! A store denies a range as a whole, so a user with few permissions must request exactly the readable parts. A scope
//! grants nothing: the store still checks each request.

use folkmoot_client::unstable::CATALOG_PREFIX;
use folkmoot_client::{Access, Client, ErrorKind, Keys, Result};

/// The role that may read all keys, whatever its permissions.
const ROOT_ROLE: &str = "root";
/// In the protocol, this key stands for an open start or end of a range.
const OPEN: &[u8] = b"\0";

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    /// In order. No two of them overlap or touch.
    spans: Vec<Span>,
}

/// A range of keys that is not empty.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    start: Vec<u8>,
    end: End,
}

/// The exclusive end of a [`Span`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Vec<u8>),
    Open,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Open => true,
        }
    }
}

impl Span {
    /// Converts a range of the protocol; `None` if it is empty.
    fn new(key: &[u8], range_end: &[u8]) -> Option<Self> {
        let end = match range_end {
            // Without an end, the range is this one key.
            [] => End::Before([key, b"\0"].concat()),
            OPEN => End::Open,
            end => End::Before(end.to_vec()),
        };
        // No key is empty, so this is the smallest one.
        let start = key.max(OPEN).to_vec();
        end.is_after(&start).then_some(Self { start, end })
    }

    fn of(keys: &Keys) -> Option<Self> {
        let (key, range_end) = keys.bounds();
        Self::new(&key, &range_end)
    }

    fn keys(&self) -> Keys {
        match &self.end {
            End::Before(end) => Keys::range(self.start.clone()..end.clone()),
            End::Open => Keys::range(self.start.clone()..),
        }
    }

    fn intersection(&self, other: &Self) -> Option<Self> {
        let start = Ord::max(&self.start, &other.start);
        let end = Ord::min(&self.end, &other.end);
        end.is_after(start).then(|| Self { start: start.clone(), end: end.clone() })
    }

    /// Returns the part below `prefix`, as a client with that namespace names its keys.
    fn below(&self, prefix: &[u8]) -> Option<Self> {
        let inside = self.intersection(&Self::of(&Keys::prefix(prefix))?)?;
        let start = inside.start.strip_prefix(prefix)?;
        match &inside.end {
            End::Before(end) if end.starts_with(prefix) => match &end[prefix.len()..] {
                // The span holds only the prefix itself, which is no key of the namespace.
                OPEN => None,
                end => Self::new(start, end),
            },
            // The span reaches the end of the namespace.
            _ => Self::new(start, OPEN),
        }
    }
}

impl Scope {
    /// Returns the scope of all keys.
    pub fn all() -> Self {
        Self::from_ranges([Keys::all()])
    }

    /// Returns the union of `ranges`, which may overlap and come in any order.
    pub fn from_ranges(ranges: impl IntoIterator<Item = Keys>) -> Self {
        Self::union(ranges.into_iter().filter_map(|keys| Span::of(&keys)).collect())
    }

    /// Requests the keys that the user of `client` may read: all without authentication, or with the role `root`.
    ///
    /// etcd does not report the user of a certificate or a token. Such a client gets all keys, too, so that each
    /// denial becomes visible.
    ///
    /// # Errors
    /// Fails if the store is unreachable, or rejects the login.
    pub async fn of(client: &Client) -> Result<Self> {
        let user = client.user_name()?;
        if user.is_none() && !client.logins().who_am_i().await.is_ok_and(|caller| !caller.user.is_empty()) {
            return Ok(Self::all());
        }

        let auth = client.auth();
        let may_read_all = match auth.is_enabled().await {
            // etcd 3.4 lacks this call. It lists its roles only without authentication, or for root.
            Err(error) if error.is_unsupported_by_store() => auth.roles().await.map(|_| true),
            outcome => outcome.map(|is_enabled| !is_enabled),
        };
        match may_read_all {
            Ok(true) => return Ok(Self::all()),
            // etcd denies both calls to all users but root.
            Err(error) if error.kind() != ErrorKind::PermissionDenied => return Err(error),
            _ => {}
        }

        // With the token of an issuer or an API token, the name of the login is not that of the user.
        let roles = match client.logins().who_am_i().await {
            // etcd lacks this call.
            Err(error) if error.kind() == ErrorKind::FailedPrecondition => {
                auth.user_roles(&user.unwrap_or_default()).await?
            }
            caller => caller?.roles,
        };
        if roles.iter().any(|role| role == ROOT_ROLE) {
            return Ok(Self::all());
        }

        let prefix = client.key_prefix();
        let mut spans = Vec::new();
        for role in roles {
            let permissions = auth.role_permissions(&role).await?;
            let reads = permissions.iter().filter(|permission| permission.access != Access::Write);
            spans.extend(reads.filter_map(|read| Span::new(&read.key, &read.range_end)?.below(&prefix)));
        }
        Ok(Self::union(spans))
    }

    fn union(mut unordered: Vec<Span>) -> Self {
        unordered.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        let mut spans: Vec<Span> = Vec::new();
        for span in unordered {
            match spans.last_mut() {
                // The two overlap or touch.
                Some(last) if last.end >= End::Before(span.start.clone()) => {
                    last.end = span.end.max(last.end.clone());
                }
                _ => spans.push(span),
            }
        }
        Self { spans }
    }

    /// Returns the readable ranges below `prefix`, in order.
    pub fn within(&self, prefix: &str) -> Vec<Keys> {
        let Some(wanted) = Span::of(&Keys::prefix(prefix)) else { return Vec::new() };
        let parts = self.spans_from(&wanted.start).iter().map_while(|span| span.intersection(&wanted));
        parts.map(|part| part.keys()).collect()
    }

    /// Returns whether all keys below `prefix` are readable.
    pub fn covers(&self, prefix: &str) -> bool {
        let Some(wanted) = Span::of(&Keys::prefix(prefix)) else { return false };
        let first = self.spans_from(&wanted.start).first();
        first.is_some_and(|span| span.start <= wanted.start && span.end >= wanted.end)
    }

    /// Returns the scope of a client that adds `prefix` to all keys.
    #[must_use]
    pub fn below(&self, prefix: &str) -> Self {
        if prefix.is_empty() {
            return self.clone();
        }
        Self { spans: self.spans.iter().filter_map(|span| span.below(prefix.as_bytes())).collect() }
    }

    /// Returns this scope without the keys below `prefix`.
    #[must_use]
    pub fn without(&self, prefix: &str) -> Self {
        let Some(hole) = Span::of(&Keys::prefix(prefix)) else { return self.clone() };
        let before = Span { start: OPEN.to_vec(), end: End::Before(hole.start) };
        let after = match hole.end {
            End::Before(start) => Some(Span { start, end: End::Open }),
            End::Open => None,
        };

        let sides = [Some(before), after];
        let parts = sides
            .iter()
            .flatten()
            .flat_map(|side| self.spans.iter().filter_map(|span| span.intersection(side)));
        Self { spans: parts.collect() }
    }

    /// Returns one readable key, in the index of recipes if possible. It need not exist.
    pub(crate) fn any_key(&self) -> Option<Keys> {
        if self.covers(CATALOG_PREFIX) {
            return Some(Keys::one(CATALOG_PREFIX));
        }
        self.spans.first().map(|span| Keys::one(&span.start))
    }

    /// Returns the spans that end after `key`.
    fn spans_from(&self, key: &[u8]) -> &[Span] {
        let passed = self.spans.partition_point(|span| !span.end.is_after(key));
        &self.spans[passed..]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns all keys of up to three letters from `a` to `d`.
    fn universe() -> Vec<String> {
        let letters = ["", "a", "b", "c", "d"];
        let pairs = letters[1..].iter().flat_map(|first| letters.map(|second| format!("{first}{second}")));
        pairs.flat_map(|pair| letters.map(|third| format!("{pair}{third}"))).collect()
    }

    fn contains(keys: &Keys, key: &str) -> bool {
        let (start, end) = keys.bounds();
        match &end[..] {
            [] => start == key.as_bytes(),
            end => &start[..] <= key.as_bytes() && (end == OPEN || key.as_bytes() < end),
        }
    }

    fn ranges() -> impl Strategy<Value = Vec<Keys>> {
        let range = prop_oneof![
            "[a-c]{1,2}".prop_map(Keys::one),
            "[a-c]{0,2}".prop_map(Keys::prefix),
            "[a-c]{1,2}".prop_map(|start: String| Keys::range(start..)),
            ("[a-c]{1,2}", "[a-c]{1,2}").prop_map(|(start, end): (String, String)| Keys::range(start..end)),
        ];
        prop::collection::vec(range, 0..5)
    }

    proptest! {
        #[test]
        fn the_parts_of_a_prefix_hold_each_of_its_readable_keys_once(ranges in ranges(), prefix in "[a-c]{0,2}") {
            let scope = Scope::from_ranges(ranges.clone());
            let parts = scope.within(&prefix);
            for key in universe() {
                let is_readable = ranges.iter().any(|range| contains(range, &key));
                let is_wanted = key.starts_with(&prefix);
                let holders = parts.iter().filter(|part| contains(part, &key)).count();
                prop_assert_eq!(holders, usize::from(is_readable && is_wanted), "{}", key);
                prop_assert!(is_readable || !is_wanted || !scope.covers(&prefix), "{}", key);
            }
        }

        #[test]
        fn a_prefix_splits_a_scope_without_a_loss(ranges in ranges(), prefix in "[a-c]{0,2}") {
            let scope = Scope::from_ranges(ranges);
            let holds = |scope: &Scope, key: &str| scope.within("").iter().any(|part| contains(part, key));
            for key in universe() {
                let rest = key.strip_prefix(&prefix);
                prop_assert_eq!(holds(&scope.without(&prefix), &key), holds(&scope, &key) && rest.is_none());
                if let Some(rest) = rest.filter(|rest| !rest.is_empty()) {
                    prop_assert_eq!(holds(&scope.below(&prefix), rest), holds(&scope, &key), "{}", key);
                }
            }
        }
    }

    #[test]
    fn adjacent_ranges_cover_a_prefix_together() {
        let scope = Scope::from_ranges([Keys::range("a/m".."b"), Keys::range("a/".."a/m")]);
        assert!(scope.covers("a/"));
        assert!(!scope.covers("a"));
        assert!(Scope::all().covers(""));
    }

    #[test]
    fn a_client_with_a_namespace_sees_its_permissions_without_the_prefix() {
        let below = |keys: Keys| Span::of(&keys).and_then(|span| span.below(b"team/"));
        assert_eq!(below(Keys::prefix("team/jobs/")), Span::of(&Keys::prefix("jobs/")));
        assert_eq!(below(Keys::prefix("team/")), Span::of(&Keys::all()));
        assert_eq!(below(Keys::all()), Span::of(&Keys::all()));
        assert_eq!(below(Keys::prefix("other/")), None);
        assert_eq!(below(Keys::one("team/")), None);
    }
}
