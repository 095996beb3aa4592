//! The ids with which a write can be sent again, and still applies at most once. `docs/decisions/0100-write-ids.md` has
//! the rules. Performs no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::request_op::Request;
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use crate::unique;

pub(super) static WRITE_HEADER: HeaderName = HeaderName::from_static("folkmoot-write");
static POSITION_HEADER: HeaderName = HeaderName::from_static("folkmoot-position");
/// Marks an error from the log, which holds for all attempts of a write.
const LOGGED_HEADER: &str = "folkmoot-logged";
/// The value of a request that has no id, and only asks for the member's position.
pub(super) const QUESTION: HeaderValue = HeaderValue::from_static("?");
/// The error of an attempt that had no effect, and says nothing about the others.
const UNKNOWN: &str =
    "folkmoot: cannot tell whether an earlier attempt of this write was applied, as after a restart";

/// Age of a position from which a read asks for another.
const REFRESH_AFTER: Duration = Duration::from_secs(1);
/// Age of a position from which a write waits for another.
const POSITION_AGE_MAX: Duration = Duration::from_secs(5);
/// A response with keys may be too large to remember, so it's worth waiting for during one slow sync.
const RECORDS_PATIENCE: Duration = Duration::from_millis(1200);
/// A write goes without an id after this many refusals of one. The first brings a new position.
const ID_REFUSALS_MAX: u32 = 2;

/// What the responses on one connection have shown.
#[derive(Clone, Debug, Default)]
pub(super) enum IdSupport {
    #[default]
    Unknown,
    /// etcd, a cluster that isn't finalized, or a proxy that drops metadata. With the time of that response.
    Missing(Instant),
    /// Ids arrive. With the member's latest position, and its time.
    Position(HeaderValue, Instant),
}

impl IdSupport {
    /// Takes the headers of the response to a request with [`WRITE_HEADER`].
    pub fn update(&mut self, response: &HeaderMap) {
        let now = Instant::now();
        let position = response.get(&POSITION_HEADER);
        *self = position.map_or(Self::Missing(now), |position| Self::Position(position.clone(), now));
    }

    /// Returns whether a call that needs no id should ask for the position.
    pub fn wants_refresh(&self) -> bool {
        self.is_older_than(REFRESH_AFTER)
    }

    /// A missing position ages too, because the cluster may have been finalized since.
    fn is_older_than(&self, age: Duration) -> bool {
        match self {
            Self::Unknown => true,
            Self::Missing(time) | Self::Position(_, time) => time.elapsed() >= age,
        }
    }
}

/// Numbers the writes of a client.
#[derive(Debug)]
pub(super) struct WriteIds {
    numbers: Mutex<Numbers>,
}

#[derive(Debug)]
struct Numbers {
    /// Several processes can share a client secret, and each counts its own writes.
    nonce: u64,
    /// The upper half of the next number. The lower half is random, because the clones of a process share the nonce.
    count: u32,
    open: BTreeSet<u64>,
}

impl WriteIds {
    pub fn new() -> Self {
        Self {
            numbers: Mutex::new(Numbers { nonce: unique::short_number(), count: 0, open: BTreeSet::new() }),
        }
    }

    /// `returns_records` says whether the response can be larger than members remember.
    pub fn begin(&self, returns_records: bool) -> Write<'_> {
        Write { ids: self, returns_records, state: Mutex::default() }
    }
}

/// A put, a deletion or a transaction, in all its attempts.
#[derive(Debug)]
pub(super) struct Write<'a> {
    ids: &'a WriteIds,
    returns_records: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The number and the header.
    id: Option<(u64, HeaderValue)>,
    /// Whether the current attempt has no id.
    lacks_id: bool,
    /// Whether an attempt with the id has had no answer.
    is_in_doubt: bool,
    /// Refusals of first attempts because of their id.
    id_refusals: u32,
}

/// What follows a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The failure counts as it does for a write without an id.
    AsUsual,
    /// Only the id was refused, so the write begins again.
    NewId,
    /// An attempt may still be applied, so the failure isn't definite.
    Repeat,
}

impl Write<'_> {
    /// Returns whether the next attempt on a connection must first ask for the position.
    pub fn needs_position(&self, support: &IdSupport) -> bool {
        if self.is_in_doubt() {
            return !matches!(support, IdSupport::Position(..));
        }
        support.is_older_than(POSITION_AGE_MAX)
    }

    /// Returns the value of [`WRITE_HEADER`] for the next attempt. Fails for a repeat whose id would not arrive.
    pub fn header(&self, support: &IdSupport) -> Result<HeaderValue, Status> {
        let mut state = self.state.lock();
        match (support, &state.id) {
            (IdSupport::Position(..), Some((_, header))) => Ok(header.clone()),
            (_, Some(_)) if state.is_in_doubt => Err(Status::failed_precondition(UNKNOWN)),
            (IdSupport::Position(position, _), _) if state.id_refusals < ID_REFUSALS_MAX => {
                Ok(state.id.insert(self.take_id(position)).1.clone())
            }
            _ => {
                self.close(&mut state);
                state.lacks_id = true;
                Ok(QUESTION)
            }
        }
    }

    fn take_id(&self, position: &HeaderValue) -> (u64, HeaderValue) {
        let random = unique::short_number() >> u32::BITS;
        let mut numbers = self.ids.numbers.lock();
        let nonce = numbers.nonce;
        let number = u64::from(numbers.count) << u32::BITS | random;
        numbers.count = numbers.count.wrapping_add(1);
        if numbers.count == 0 {
            numbers.nonce = unique::short_number();
        }
        numbers.open.insert(number);
        let oldest_open = numbers.open.first().copied().unwrap_or(number);
        drop(numbers);

        let mut text = format!("{nonce:x}.{number:x}.{oldest_open:x}.").into_bytes();
        text.extend_from_slice(position.as_bytes());
        let mut header = HeaderValue::try_from(text).expect("its parts are valid in a header");
        // It never repeats, and would push the constant headers out of HPACK's table.
        header.set_sensitive(true);
        (number, header)
    }

    /// Returns the time for which an attempt stays at a late member.
    pub fn patience(&self) -> Duration {
        if self.returns_records { RECORDS_PATIENCE } else { Duration::ZERO }
    }

    /// Returns whether the current attempt has an id, or hasn't been sent yet.
    pub fn can_repeat(&self) -> bool {
        !self.state.lock().lacks_id
    }

    pub fn is_in_doubt(&self) -> bool {
        self.state.lock().is_in_doubt
    }

    /// Records that an attempt has its response.
    pub fn answered(&self) {
        self.close(&mut self.state.lock());
    }

    /// Records a failed attempt, with the member's status if there is one.
    pub fn failed(&self, status: Option<&Status>, may_have_written: bool) -> Next {
        let mut state = self.state.lock();
        let is_logged = status.is_some_and(|status| status.metadata().contains_key(LOGGED_HEADER));
        if state.id.is_some() && !is_logged && (may_have_written || state.is_in_doubt) {
            state.is_in_doubt = true;
            return Next::Repeat;
        }

        let is_id_refused = state.id.is_some() && status.is_some_and(|status| status.message() == UNKNOWN);
        self.close(&mut state);
        if !is_id_refused {
            return Next::AsUsual;
        }

        // A clone of this process may have closed the number.
        self.ids.numbers.lock().nonce = unique::short_number();
        state.id_refusals += 1;
        Next::NewId
    }

    /// Gives up the id. A further attempt is a new write.
    fn close(&self, state: &mut State) {
        if let Some((number, _)) = state.id.take() {
            self.ids.numbers.lock().open.remove(&number);
        }
        state.lacks_id = false;
        state.is_in_doubt = false;
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        self.answered();
    }
}

/// A request whose response may contain keys.
pub(crate) trait ReturnsRecords {
    fn returns_records(&self) -> bool;
}

impl ReturnsRecords for pb::RangeRequest {
    fn returns_records(&self) -> bool {
        !self.count_only
    }
}

impl ReturnsRecords for pb::PutRequest {
    fn returns_records(&self) -> bool {
        self.prev_kv
    }
}

impl ReturnsRecords for pb::DeleteRangeRequest {
    fn returns_records(&self) -> bool {
        self.prev_kv
    }
}

impl ReturnsRecords for pb::TxnRequest {
    fn returns_records(&self) -> bool {
        self.success.iter().chain(&self.failure).flat_map(|op| &op.request).any(|request| match request {
            Request::RequestRange(range) => range.returns_records(),
            Request::RequestPut(put) => put.returns_records(),
            Request::RequestDeleteRange(deletion) => deletion.returns_records(),
            Request::RequestTxn(txn) => txn.returns_records(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(position: &'static str) -> IdSupport {
        IdSupport::Position(HeaderValue::from_static(position), Instant::now())
    }

    fn header(write: &Write<'_>, support: &IdSupport) -> String {
        write.header(support).unwrap().to_str().unwrap().to_owned()
    }

    /// Returns the nonce, the number and the oldest open number of the next attempt.
    fn id(write: &Write<'_>) -> [u64; 3] {
        let header = header(write, &at("5.6"));
        let numbers = header.strip_suffix(".5.6").unwrap().split('.');
        numbers.map(|part| u64::from_str_radix(part, 16).unwrap()).collect::<Vec<_>>().try_into().unwrap()
    }

    fn ids_at(count: u32) -> WriteIds {
        WriteIds { numbers: Mutex::new(Numbers { nonce: 0xa, count, open: BTreeSet::new() }) }
    }

    fn ids() -> WriteIds {
        ids_at(0)
    }

    #[test]
    fn an_id_names_the_oldest_write_that_is_still_open() {
        let ids = ids();
        let write = ids.begin(false);
        let [_, first, oldest_open] = id(&write);
        assert_eq!(oldest_open, first);
        let [_, second, oldest_open] = id(&ids.begin(false));
        assert!(first < second && oldest_open == first);

        drop(write);
        let [_, third, oldest_open] = id(&ids.begin(false));
        assert!(second < third && oldest_open == third);
    }

    #[test]
    fn the_clones_of_a_process_give_their_writes_different_ids() {
        assert_ne!(id(&ids().begin(false)), id(&ids().begin(false)));
    }

    #[test]
    fn the_numbers_begin_again_only_with_another_nonce() {
        let ids = ids_at(u32::MAX);
        let last = ids.begin(false);
        assert_eq!(id(&last)[0], 0xa);

        let [nonce, number, oldest_open] = id(&ids.begin(false));
        assert!(nonce != 0xa && oldest_open == number);
    }

    #[test]
    fn after_a_lost_answer_the_id_stays_and_only_an_error_from_the_log_is_definite() {
        let ids = ids();
        let write = ids.begin(false);
        let first = header(&write, &at("5.6"));
        assert_eq!(write.failed(None, true), Next::Repeat);

        for refusal in [Status::resource_exhausted("quota"), Status::failed_precondition(UNKNOWN)] {
            assert_eq!(header(&write, &at("7.8")), first);
            assert_eq!(write.failed(Some(&refusal), false), Next::Repeat);
        }
        let missing = IdSupport::Missing(Instant::now());
        assert!(write.needs_position(&missing));
        assert_eq!(write.header(&missing).unwrap_err().message(), UNKNOWN);

        let mut logged = Status::not_found("lease");
        logged.metadata_mut().insert(LOGGED_HEADER, "true".parse().unwrap());
        assert_eq!(write.failed(Some(&logged), false), Next::AsUsual);
        assert!(!write.is_in_doubt());
        assert!(header(&write, &at("7.8")).ends_with(".7.8"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_ids_is_asked_again() {
        let ids = ids();
        let missing = IdSupport::Missing(Instant::now());
        assert!(!ids.begin(false).needs_position(&missing));

        tokio::time::advance(POSITION_AGE_MAX).await;
        assert!(ids.begin(false).needs_position(&missing));
    }

    #[test]
    fn a_write_whose_ids_are_refused_goes_without_one_and_is_not_repeated() {
        let ids = ids();
        let write = ids.begin(false);
        let mut nonces = BTreeSet::new();
        for _ in 0..ID_REFUSALS_MAX {
            assert!(nonces.insert(id(&write)[0]));
            assert_eq!(write.failed(Some(&Status::failed_precondition(UNKNOWN)), false), Next::NewId);
        }

        assert_eq!(header(&write, &at("5.6")), "?");
        assert!(!write.can_repeat());
        assert_eq!(write.failed(None, true), Next::AsUsual);
    }
}
