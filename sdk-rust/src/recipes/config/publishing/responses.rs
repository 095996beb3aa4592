//! The responses of the readers during a wait, and what they prove (CF-20). Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::kv::KeyValue;
use crate::recipes::config::releases::readers::{NAMES_MAX, ReaderCounts, ReaderState, ReaderStatus, sorted};
use crate::recipes::config::releases::report::CheckKind;

/// The number of readers in each state, during a [`Wait`](crate::recipes::config::Wait).
///
/// Workers that share an id count once, and are current only if all of them are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitProgress {
    /// Readers that run the release.
    pub current: usize,
    /// Readers that have not responded yet, also those that wait for their slot.
    pub lagging: usize,
    /// Readers that have rejected the release.
    pub rejected: usize,
    /// Readers whose report ended without a response. They may have crashed, or run old values without a connection.
    pub missing: usize,
}

impl WaitProgress {
    pub(super) fn is_success(self, min_readers: usize) -> bool {
        self.current >= min_readers && self.lagging + self.rejected + self.missing == 0
    }
}

struct Response {
    /// The last report.
    reader: ReaderStatus,
    check: Option<CheckKind>,
    create_revision: i64,
    mod_revision: i64,
    has_ended: bool,
}

impl Response {
    /// Returns whether this process, which has not responded yet, starts with values that `predecessor` has confirmed.
    fn continues(&self, predecessor: &Self) -> bool {
        // Without a cache, a process cannot show that its values have passed a health check period, so its start counts
        // as a change.
        let has_newest_values = matches!(self.check, Some(CheckKind::RepeatsNewest | CheckKind::Change));
        let has_started_later = predecessor.mod_revision < self.create_revision;
        self.reader.state == ReaderState::Lagging && has_newest_values && has_started_later
    }
}

/// The ended processes of one id that no later one has replaced yet.
#[derive(Default)]
struct Predecessors<'a> {
    missing: Vec<&'a Response>,
    confirmed: Vec<&'a Response>,
}

pub(super) struct Responses {
    /// Revision of the release.
    revision: i64,
    /// By key and user. All reporters may write all keys, so a report of one user must not replace that of another.
    reports: BTreeMap<Bytes, BTreeMap<String, Response>>,
}

impl Responses {
    pub fn new(revision: i64) -> Self {
        Self { revision, reports: BTreeMap::new() }
    }

    /// Records the latest report of a user, which is stored in `kv`. `check` is `None` unless the reader
    /// is being checked.
    pub fn put(&mut self, kv: &KeyValue, reader: ReaderStatus, check: Option<CheckKind>) {
        let users = self.reports.entry(kv.key.clone()).or_default();
        // The same reader, from before the store recorded its user.
        users.remove("");

        let KeyValue { create_revision, mod_revision, .. } = *kv;
        let response = Response { reader, check, create_revision, mod_revision, has_ended: false };
        users.insert(response.reader.user.clone(), response);
    }

    /// Records the deletion of a key.
    pub fn end(&mut self, key: &Bytes) {
        for response in self.reports.get_mut(key).into_iter().flat_map(BTreeMap::values_mut) {
            response.has_ended = true;
        }
    }

    /// Returns the responses with their states, without those of missing readers that have returned.
    ///
    /// A reader returns with a new key. Several processes may share an id, so each new key replaces only one. A
    /// confirmation holds while the next process starts with the same values, or else workers that recycle would never
    /// all be current at once.
    fn counted(&self) -> Vec<(&Response, ReaderState)> {
        let mut responses: Vec<_> = self.reports.values().flat_map(BTreeMap::values).collect();
        responses.sort_unstable_by_key(|response| response.create_revision);

        let mut counted = Vec::new();
        let mut by_name: BTreeMap<_, Predecessors> = BTreeMap::new();
        for response in responses {
            let predecessors = by_name.entry((&response.reader.id, &response.reader.user)).or_default();
            let mut state = response.reader.state;

            // A process takes the place of at most one ended predecessor: a missing one, which then no longer counts,
            // or else a confirmed one, whose confirmation it inherits.
            let began_after_release = response.create_revision > self.revision;
            let replaces_missing = began_after_release && predecessors.missing.pop().is_some();
            let mut confirmed = predecessors.confirmed.iter();
            if !replaces_missing && let Some(index) = confirmed.rposition(|before| response.continues(before))
            {
                predecessors.confirmed.remove(index);
                state = ReaderState::Current;
            }

            // A process that ended without a response is missing. It counts at the end, unless a later one replaces it.
            if response.has_ended && state == ReaderState::Lagging {
                predecessors.missing.push(response);
                continue;
            }
            if response.has_ended && state == ReaderState::Current {
                predecessors.confirmed.push(response);
            }
            counted.push((response, state));
        }

        let missing = by_name.into_values().flat_map(|predecessors| predecessors.missing);
        counted.extend(missing.map(|response| (response, ReaderState::Lagging)));
        counted
    }

    pub fn progress(&self) -> WaitProgress {
        let mut states = Vec::new();
        for (response, state) in self.counted() {
            let state = match (state, response.has_ended) {
                (ReaderState::Current, true) => continue,
                (ReaderState::Lagging, true) => ReaderState::Gone,
                _ => state,
            };
            states.push((&response.reader.id, state));
        }

        let ReaderCounts { current, lagging, rejected, gone, .. } = ReaderCounts::of_states(&states);
        WaitProgress { current, lagging, rejected, missing: gone }
    }

    /// Returns the counted readers, ordered by id.
    pub fn readers(&self) -> Vec<ReaderStatus> {
        sorted(self.counted().into_iter().map(|(response, state)| {
            let mut reader = ReaderStatus { state, ..response.reader.clone() };
            // A rejection outlasts its reader.
            if response.has_ended && reader.state != ReaderState::Rejected {
                reader.state = ReaderState::Gone;
            }
            reader
        }))
    }
}

/// Names the readers that are not current, for an error.
pub(super) fn names(readers: &[ReaderStatus]) -> Vec<String> {
    let states =
        [("rejected", ReaderState::Rejected), ("lagging", ReaderState::Lagging), ("gone", ReaderState::Gone)];
    let mut lists = Vec::new();
    for (name, state) in states {
        let mut ids: Vec<_> =
            readers.iter().filter(|reader| reader.state == state).map(|reader| &reader.id).collect();
        ids.dedup();
        if ids.is_empty() {
            continue;
        }
        let (shown, rest) = ids.split_at(ids.len().min(NAMES_MAX));
        let more = if rest.is_empty() { String::new() } else { format!("+{}", rest.len()) };
        lists.push(format!("{name}={shown:?}{more}"));
    }

    // A reader states its id, so only the user shows whose report it is.
    let named =
        readers.iter().filter(|reader| reader.state != ReaderState::Current && !reader.user.is_empty());
    let users: BTreeSet<_> = named.map(|reader| &reader.user).collect();
    if !users.is_empty() {
        lists.push(format!("users={:?}", Vec::from_iter(users.into_iter().take(NAMES_MAX))));
    }
    lists
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const RELEASED_AT: i64 = 100;

    fn reader(id: &str, user: &str, state: ReaderState) -> ReaderStatus {
        ReaderStatus {
            id: id.into(),
            user: user.into(),
            process: String::new(),
            labels: BTreeMap::new(),
            release: 1,
            state,
            reason: String::new(),
        }
    }

    fn stored(key: &str, revision: i64) -> KeyValue {
        let key = key.to_owned().into();
        KeyValue { key, create_revision: revision, mod_revision: revision, ..KeyValue::default() }
    }

    #[test]
    fn cf_20_a_confirmation_holds_only_for_one_later_start_with_the_same_values() {
        const CONFIRMED_AT: i64 = RELEASED_AT + 10;
        let is_success = |successors: &[(&str, i64, CheckKind)]| {
            let mut responses = Responses::new(RELEASED_AT);
            let confirmation = KeyValue { mod_revision: CONFIRMED_AT, ..stored("first", 1) };
            responses.put(&confirmation, reader("web", "", ReaderState::Current), None);
            responses.end(&confirmation.key);

            for &(id, created, check) in successors {
                let kv = stored(&created.to_string(), created);
                responses.put(&kv, reader(id, "", ReaderState::Lagging), Some(check));
            }
            responses.progress().is_success(1)
        };

        let successor = ("web", CONFIRMED_AT + 1, CheckKind::RepeatsNewest);
        assert!(is_success(&[successor]));
        assert!(!is_success(&[successor, ("web", CONFIRMED_AT + 2, CheckKind::RepeatsNewest)]));
        assert!(!is_success(&[("other", CONFIRMED_AT + 1, CheckKind::RepeatsNewest)]));
        assert!(!is_success(&[("web", CONFIRMED_AT - 1, CheckKind::RepeatsNewest)]));
        assert!(!is_success(&[("web", CONFIRMED_AT + 1, CheckKind::RepeatsEarlier)]));
        assert!(!is_success(&[("web", CONFIRMED_AT + 1, CheckKind::Claim)]));
        assert!(is_success(&[("web", CONFIRMED_AT + 1, CheckKind::Change)]));
    }

    #[test]
    fn cf_18_no_user_responds_in_place_of_another() {
        let mut responses = Responses::new(RELEASED_AT);
        responses.put(&stored("key", 1), reader("web", "ann", ReaderState::Lagging), None);
        responses.put(&stored("key", 1), reader("web", "eve", ReaderState::Current), None);
        assert_eq!(responses.progress().lagging, 1);

        responses.end(&"key".into());
        responses.put(&stored("eve", RELEASED_AT + 1), reader("web", "eve", ReaderState::Current), None);
        assert_eq!(responses.progress().missing, 1);

        responses.put(&stored("ann", RELEASED_AT + 2), reader("web", "ann", ReaderState::Current), None);
        assert!(responses.progress().is_success(1));
    }

    proptest! {
        /// Each process loses its report a few times, and then confirms, lags, rejects or stays away.
        #[test]
        fn cf_20_a_wait_succeeds_exactly_if_each_process_has_confirmed(
            processes in vec(
                ("[ab]", 0..3i64, prop_oneof![
                    3 => Just(ReaderState::Current),
                    1 => select(vec![ReaderState::Lagging, ReaderState::Rejected, ReaderState::Gone]),
                ]),
                0..6,
            ),
        ) {
            let mut responses = Responses::new(RELEASED_AT);
            for (index, (id, losses, outcome)) in (1..).zip(&processes) {
                for attempt in 0..=*losses {
                    let created = attempt * RELEASED_AT + index;
                    let kv = stored(&created.to_string(), created);
                    responses.put(&kv, reader(id, "", ReaderState::Lagging), None);
                    if attempt < *losses || *outcome == ReaderState::Gone {
                        responses.end(&kv.key);
                    } else {
                        responses.put(&kv, reader(id, "", *outcome), None);
                    }
                }
            }

            let all_confirmed = processes.iter().all(|(_, _, outcome)| *outcome == ReaderState::Current);
            prop_assert_eq!(responses.progress().is_success(0), all_confirmed);
            prop_assert_eq!(responses.progress().is_success(1), all_confirmed && !processes.is_empty());
            prop_assert_eq!(responses.readers().len(), processes.len());

            let has_confirmed = |id: &str| {
                let mut workers = processes.iter().filter(|(own_id, ..)| own_id == id).peekable();
                workers.peek().is_some() && workers.all(|(_, _, outcome)| *outcome == ReaderState::Current)
            };
            let instances = ["a", "b"].into_iter().filter(|id| has_confirmed(id)).count();
            prop_assert_eq!(responses.progress().current, instances);
        }
    }
}
