//! The responses of the readers during a wait, and what they prove (CF-20). Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::readers::{NAMES_MAX, ReaderState, ReaderStatus, sorted};

/// The number of readers in each state, during a [`Wait`](super::Wait).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitProgress {
    /// Readers that run the release.
    pub current: usize,
    /// Readers that have not responded yet, also those that wait for their turn.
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
    create_revision: i64,
    has_ended: bool,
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

    /// Records the latest report of a user at `key`.
    pub fn put(&mut self, key: Bytes, create_revision: i64, reader: ReaderStatus) {
        let users = self.reports.entry(key).or_default();
        // The same reader, from before the store recorded its user.
        users.remove("");
        users.insert(reader.user.clone(), Response { reader, create_revision, has_ended: false });
    }

    /// Records the deletion of a key.
    pub fn end(&mut self, key: &Bytes) {
        for response in self.reports.get_mut(key).into_iter().flat_map(BTreeMap::values_mut) {
            response.has_ended = true;
        }
    }

    /// Returns the responses, without those of missing readers that have returned.
    ///
    /// A reader returns with a new key. Several processes may share an id, so each new key replaces only one.
    fn counted(&self) -> Vec<&Response> {
        let mut responses: Vec<_> = self.reports.values().flat_map(BTreeMap::values).collect();
        responses.sort_unstable_by_key(|response| response.create_revision);

        let mut counted = Vec::new();
        let mut missing: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for response in responses {
            let name = (&response.reader.id, &response.reader.user);
            if response.create_revision > self.revision
                && let Some(predecessors) = missing.get_mut(&name)
            {
                predecessors.pop();
            }
            if response.has_ended && response.reader.state == ReaderState::Lagging {
                missing.entry(name).or_default().push(response);
            } else {
                counted.push(response);
            }
        }
        counted.extend(missing.into_values().flatten());
        counted
    }

    pub fn progress(&self) -> WaitProgress {
        let mut progress = WaitProgress::default();
        for response in self.counted() {
            match (response.reader.state, response.has_ended) {
                (ReaderState::Rejected, _) => progress.rejected += 1,
                (ReaderState::Lagging, true) => progress.missing += 1,
                (ReaderState::Lagging, false) => progress.lagging += 1,
                (ReaderState::Current, false) => progress.current += 1,
                (ReaderState::Current, true) | (ReaderState::Gone, _) => {}
            }
        }
        progress
    }

    /// Returns the counted readers, ordered by id.
    pub fn readers(&self) -> Vec<ReaderStatus> {
        sorted(self.counted().into_iter().map(|response| {
            let mut reader = response.reader.clone();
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
        let ids: Vec<_> =
            readers.iter().filter(|reader| reader.state == state).map(|reader| &reader.id).collect();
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

    #[test]
    fn cf_18_no_user_responds_in_place_of_another() {
        let mut responses = Responses::new(RELEASED_AT);
        responses.put("key".into(), 1, reader("web", "ann", ReaderState::Lagging));
        responses.put("key".into(), 1, reader("web", "eve", ReaderState::Current));
        assert_eq!(responses.progress().lagging, 1);

        responses.end(&"key".into());
        responses.put("eve".into(), RELEASED_AT + 1, reader("web", "eve", ReaderState::Current));
        assert_eq!(responses.progress().missing, 1);

        responses.put("ann".into(), RELEASED_AT + 2, reader("web", "ann", ReaderState::Current));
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
                    let key = Bytes::from(created.to_string());
                    responses.put(key.clone(), created, reader(id, "", ReaderState::Lagging));
                    if attempt < *losses || *outcome == ReaderState::Gone {
                        responses.end(&key);
                    } else {
                        responses.put(key, created, reader(id, "", *outcome));
                    }
                }
            }

            let all_confirmed = processes.iter().all(|(_, _, outcome)| *outcome == ReaderState::Current);
            prop_assert_eq!(responses.progress().is_success(0), all_confirmed);
            prop_assert_eq!(responses.progress().is_success(1), all_confirmed && !processes.is_empty());
            prop_assert_eq!(responses.readers().len(), processes.len());
        }
    }
}
