//! Tests of a single [`RaftDriver`] with hand-written messages from other members.

use prost::Message as _;
use raft::eraftpb::{MessageType, Snapshot};

use crate::raft::driver::{ConfState, RaftDriver, RaftDriverConfig, ReadRound, Readiness, Ready};
use crate::raft::snapshot::Arrival;
use crate::raft::start::StartPoint;
use crate::raft::status::Role;
use crate::raft::wire::{Entry, Message};
use crate::raft::{MembershipChange, Refused};
use crate::types::{LogIndex, MemberId, Term};
use crate::wal::{Chain, HardState, LogPoint, Recovered};

const ME: MemberId = MemberId(1);
const PEER: MemberId = MemberId(2);
pub(super) const READINESS: Readiness = Readiness { to_lead: true, to_append: true };

pub(super) fn driver(voters: &[u64]) -> RaftDriver {
    driver_from(LogPoint { index: LogIndex(1), term: Term(1) }, voters)
}

fn driver_from(start: LogPoint, voters: &[u64]) -> RaftDriver {
    let config = RaftDriverConfig {
        id: ME,
        election_ticks: 10,
        heartbeat_ticks: 1,
        generation: 1,
        seed: 1,
        kept_entries: 100,
        kept_bytes: 1 << 20,
    };
    let point = StartPoint { applied: start, conf_state: conf(voters), installed: start.index };
    let hard_state = HardState { term: start.term, vote: 0, commit: start.index };
    let recovered = Recovered { start, entries: vec![], hard_state, tail: None, chain: Chain::default() };
    RaftDriver::new(config, &point, recovered).unwrap()
}

pub(super) fn conf(voters: &[u64]) -> ConfState {
    ConfState { voters: voters.iter().copied().map(MemberId).collect(), learners: vec![] }
}

pub(super) fn message(kind: MessageType) -> Message {
    Message { msg_type: kind as i32, from: PEER.0, to: ME.0, term: 2, ..Message::default() }
}

/// Returns an append message with entries of term 2, from the end of the log up to index `up_to`.
fn append(driver: &RaftDriver, up_to: u64, commit: u64) -> Message {
    let index = driver.last_index().0;
    let entries = (index + 1..=up_to).map(|index| Entry { index, term: 2, ..Entry::default() }).collect();
    let log_term = if index == 1 { 1 } else { 2 };
    Message { index, log_term, entries, commit, ..message(MessageType::MsgAppend) }
}

fn receive(driver: &mut RaftDriver, message: &Message) -> Result<bool, Refused> {
    driver.peer_message(PEER, message.encode_to_vec().into(), READINESS)
}

/// Drains the driver, and returns its output and the log write's number. The write is not reported as durable.
pub(super) fn drain(driver: &mut RaftDriver) -> (Ready, u64) {
    let mut out = Ready::default();
    driver.drain(&mut out).unwrap();
    let number = out.wal.as_ref().map_or(0, |wal| wal.0);
    (out, number)
}

#[test]
fn only_an_empty_append_that_raises_the_commit_index_gets_no_response() {
    let mut driver = driver(&[1, 2, 3]);
    let responses_to = |driver: &mut RaftDriver, message: &Message| {
        receive(driver, message).unwrap();
        let (mut out, write) = drain(driver);
        driver.wal_done(write, &mut out);
        let decoded =
            out.messages.iter().map(|(_, sent)| Message::decode(&sent.encode_after(0)[1..]).unwrap());
        decoded.map(|response| (response.index, response.reject)).collect::<Vec<_>>()
    };

    let entries = append(&driver, 3, 2);
    assert_eq!(responses_to(&mut driver, &entries), [(3, false)]);

    let commit = append(&driver, 3, 3);
    assert_eq!(responses_to(&mut driver, &commit), []);

    // A leader that has lost the acknowledgement sends the same message as a probe.
    assert_eq!(responses_to(&mut driver, &commit), [(3, false)]);

    let after_lost_entries = Message { index: 5, commit: 5, ..commit };
    assert_eq!(responses_to(&mut driver, &after_lost_entries), [(5, true)]);
}

#[test]
fn a_sole_voter_does_not_campaign_before_its_log_is_durable() {
    let mut driver = driver(&[1, 2]);
    let first = append(&driver, 2, 2);
    receive(&mut driver, &first).unwrap();
    let (_, write) = drain(&mut driver);
    driver.wal_done(write, &mut Ready::default());
    let (applied, _) = drain(&mut driver);
    assert_eq!(applied.committed.len(), 1);
    driver.applied(LogIndex(2));
    let more = append(&driver, 3, 2);
    receive(&mut driver, &more).unwrap();
    driver.apply_membership(MembershipChange::Remove(PEER), &conf(&[1])).unwrap();
    for _ in 0..50 {
        driver.tick();
    }
    receive(&mut driver, &message(MessageType::MsgTimeoutNow)).unwrap();
    let (_, write) = drain(&mut driver);
    for _ in 0..50 {
        driver.tick();
    }
    receive(&mut driver, &message(MessageType::MsgTimeoutNow)).unwrap();
    assert_eq!(driver.role(), Role::Follower);
    driver.wal_done(write, &mut Ready::default());
    for _ in 0..20 {
        driver.tick();
    }
    assert_eq!(driver.role(), Role::Leader);
}

#[test]
pub fn the_log_is_kept_for_lagging_members_within_bounds() {
    for (others_applied, start) in [(0, 400), (399, 400), (1_500, 1_500), (1_950, 1_900)] {
        let mut driver = driver(&[1, 2, 3]);
        let entries = append(&driver, 2_000, 2_000);
        receive(&mut driver, &entries).unwrap();
        let (_, write) = drain(&mut driver);
        driver.wal_done(write, &mut Ready::default());
        drain(&mut driver);
        driver.others_applied(LogIndex(others_applied));
        driver.applied(LogIndex(2_000));
        assert_eq!(driver.log_needed_after(), LogIndex(start), "others_applied={others_applied}");
    }
}

#[test]
fn a_repair_ignores_a_snapshot_that_lacks_acknowledged_entries() {
    let mut driver = driver(&[1, 2, 3]);
    let entries = append(&driver, 9, 5);
    receive(&mut driver, &entries).unwrap();
    let (_, write) = drain(&mut driver);
    driver.wal_done(write, &mut Ready::default());
    drain(&mut driver);
    assert!(driver.request_snapshot());
    let arrives = |driver: &mut RaftDriver, index| {
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = index;
        metadata.term = 2;
        metadata.mut_conf_state().voters = vec![1, 2, 3];
        let message = Message { snapshot: Some(snapshot.into()), ..message(MessageType::MsgSnapshot) };
        driver.snapshot_arrived(PEER, &message.encode_to_vec())
    };
    assert_eq!(arrives(&mut driver, 8), Ok(Arrival::NotNeeded));
    assert_eq!(driver.last_index(), LogIndex(9));
    assert_eq!(arrives(&mut driver, 9), Ok(Arrival::Accepted));
}

#[test]
fn a_snapshot_request_ends_with_its_term() {
    let mut driver = driver(&[1, 2, 3]);
    let entries = append(&driver, 9, 5);
    receive(&mut driver, &entries).unwrap();
    let (_, write) = drain(&mut driver);
    driver.wal_done(write, &mut Ready::default());
    assert!(driver.request_snapshot());
    assert!(!driver.request_snapshot(), "a request is already pending");
    // An entry of the next leader is accepted at once, because that leader may need this member to commit it.
    let next = Message {
        term: 3,
        index: 9,
        log_term: 2,
        entries: vec![Entry { index: 10, term: 3, ..Entry::default() }],
        ..message(MessageType::MsgAppend)
    };
    receive(&mut driver, &next).unwrap();
    assert_eq!(driver.last_index(), LogIndex(10));
    assert!(driver.request_snapshot());
}

#[test]
fn a_snapshot_request_ends_when_the_leader_refuses_it() {
    let mut driver = driver(&[1, 2, 3]);
    let entries = append(&driver, 9, 5);
    receive(&mut driver, &entries).unwrap();
    let (_, write) = drain(&mut driver);
    driver.wal_done(write, &mut Ready::default());
    assert!(driver.request_snapshot());
    let entries = append(&driver, 10, 5);
    driver.snapshot_refused(PEER, Term(1));
    driver.snapshot_refused(MemberId(3), Term(2));
    receive(&mut driver, &entries).unwrap();
    assert_eq!(driver.last_index(), LogIndex(9), "refusals of another member or term are ignored");
    driver.snapshot_refused(PEER, Term(2));
    receive(&mut driver, &entries).unwrap();
    assert_eq!(driver.last_index(), LogIndex(10));
    assert!(driver.request_snapshot());
}

/// Returns the leader of a two-voter cluster whose log ends with the first entry of its term.
fn leader() -> RaftDriver {
    leader_of(&[1, 2])
}

/// Like [`leader`], for two or three voters.
pub(super) fn leader_of(voters: &[u64]) -> RaftDriver {
    let mut driver = driver(voters);
    while driver.role() != Role::Candidate {
        driver.tick();
    }
    let term = driver.term().0 + 1;
    receive(&mut driver, &Message { term, ..message(MessageType::MsgRequestPreVoteResponse) }).unwrap();
    receive(&mut driver, &Message { term, ..message(MessageType::MsgRequestVoteResponse) }).unwrap();
    assert_eq!(driver.role(), Role::Leader);
    driver
}

#[test]
fn the_log_shares_a_payload_unless_its_buffer_is_mostly_unused() {
    let mut driver = leader();
    for (bytes, is_shared) in [(1000, true), (60, false)] {
        let mut payload = Vec::with_capacity(1024);
        payload.resize(bytes, 7);
        let buffer = payload.as_ptr();
        assert!(driver.propose(vec![payload]));
        let entry = driver.raw.raft.raft_log.unstable_entries().last().unwrap();
        assert_eq!((entry.data.len(), entry.data.as_ptr() == buffer), (bytes, is_shared));
    }
}

#[test]
fn a_snapshot_request_acknowledges_uncommitted_entries() {
    let mut driver = leader();
    let (_, write) = drain(&mut driver);
    driver.wal_done(write, &mut Ready::default());
    let last = driver.last_index().0;
    let term = driver.term().0;
    let request = |log_term, reject_hint| Message {
        term,
        index: 1,
        reject: true,
        reject_hint,
        log_term,
        request_snapshot: last,
        ..message(MessageType::MsgAppendResponse)
    };
    assert!(driver.committed().0 < last);
    // A snapshot request counts as an acknowledgement only if its last index and term match the leader's.
    receive(&mut driver, &request(term - 1, last)).unwrap();
    receive(&mut driver, &request(term, last - 1)).unwrap();
    assert_eq!(driver.matched(PEER), Some(LogIndex(0)));
    receive(&mut driver, &request(term, last)).unwrap();
    assert_eq!((driver.matched(PEER), driver.committed().0), (Some(LogIndex(last)), last));
    drain(&mut driver);
    assert!(!driver.take_snapshot_needed());
    // The follower repeats its request once it has received the commit index. The leader can then make a snapshot.
    receive(&mut driver, &Message { index: last, ..request(term, last) }).unwrap();
    drain(&mut driver);
    assert!(driver.take_snapshot_needed());
}

#[test]
fn a_leader_steps_down_when_it_applies_its_own_removal() {
    let mut driver = leader();
    let (_, write) = drain(&mut driver);
    driver.wal_done(write, &mut Ready::default());
    driver.apply_membership(MembershipChange::Remove(ME), &conf(&[PEER.0])).unwrap();
    assert_eq!(driver.role(), Role::Follower);
    for _ in 0..50 {
        driver.tick();
    }
    assert_eq!(driver.role(), Role::Follower);
}

#[test]
fn read_index_needs_a_leader_with_a_committed_entry_in_its_term() {
    let mut driver = driver(&[1, 2]);
    assert!(!driver.read_index(ReadRound(1)), "there is no leader");
    let mut driver = leader();
    assert!(!driver.read_index(ReadRound(1)), "no entry of this term is committed");
    let (_, write) = drain(&mut driver);
    driver.wal_done(write, &mut Ready::default());
    let index = driver.last_index().0;
    let term = driver.term().0;
    receive(&mut driver, &Message { term, index, ..message(MessageType::MsgAppendResponse) }).unwrap();
    assert!(driver.read_index(ReadRound(2)));
}

#[test]
fn an_unfit_member_ignores_a_leadership_transfer() {
    for is_fit in [false, true] {
        let mut driver = driver(&[1, 2, 3]);
        let entries = append(&driver, 2, 2);
        receive(&mut driver, &entries).unwrap();
        let timeout_now = message(MessageType::MsgTimeoutNow).encode_to_vec();
        driver
            .peer_message(PEER, timeout_now.clone().into(), Readiness { to_lead: is_fit, ..READINESS })
            .unwrap();
        assert_eq!(driver.role() == Role::Candidate, is_fit);
    }
}

#[test]
fn a_transfer_is_the_cause_of_the_new_term_whichever_member_reports_it_first() {
    const TRANSFER: &str = "requested transfer";
    let bystander = MemberId(3);
    let cases = [
        (PEER, MessageType::MsgHeartbeat, TRANSFER),
        (bystander, MessageType::MsgAppendResponse, TRANSFER),
        (bystander, MessageType::MsgHeartbeatResponse, TRANSFER),
        (bystander, MessageType::MsgHeartbeat, "message from the leader"),
    ];
    for (from, kind, cause) in cases {
        let mut driver = leader_of(&[1, 2, 3]);
        while driver.take_role_change().is_some() {}
        driver.transfer_leader(PEER, TRANSFER);

        let later = Message { from: from.0, term: driver.term().0 + 1, ..message(kind) };
        driver.peer_message(from, later.encode_to_vec().into(), READINESS).unwrap();

        let change = driver.take_role_change().expect("the leader has stepped down");
        assert_eq!((change.after.role, change.cause), (Role::Follower, cause), "{kind:?} from {from}");
    }
}

#[test]
fn a_vote_request_with_a_priority_is_refused_on_an_empty_log() {
    let start = LogPoint { index: LogIndex(0), term: Term(0) };
    for (priority, deprecated_priority) in [(-1, 0), (0, u64::MAX), (7, 0)] {
        let mut driver = driver_from(start, &[]);
        let vote = Message { priority, deprecated_priority, ..message(MessageType::MsgRequestPreVote) };
        assert_eq!(receive(&mut driver, &vote), Err(Refused::Inconsistent));
    }
}

#[test]
fn a_response_about_unknown_entries_does_not_change_the_progress() {
    let mut driver = leader();
    let last = driver.last_index().0;
    let term = driver.term().0;
    let response = |index| Message { term, index, ..message(MessageType::MsgAppendResponse) };
    assert_eq!(receive(&mut driver, &response(u64::MAX)), Err(Refused::Inconsistent));
    assert_eq!(receive(&mut driver, &response(last + 1)), Err(Refused::Inconsistent));
    assert_eq!(driver.matched(PEER), Some(LogIndex(0)));
    receive(&mut driver, &response(last)).unwrap();
    assert_eq!(driver.matched(PEER), Some(LogIndex(last)));
}
