//! Tests of the messages that a read-index request causes.

use prost::Message as _;
use raft::eraftpb::MessageType::{self, MsgHeartbeat, MsgReadIndex, MsgReadIndexResp};

use super::driver::{READINESS, conf, drain, driver, leader_of, message};
use crate::raft::driver::{RaftDriver, ReadRound, Ready};
use crate::raft::wire::{Entry, Message};
use crate::raft::{ConfState, MembershipChange};
use crate::types::MemberId;

const FOLLOWER: u64 = 2;
const OBSERVERS: [u64; 2] = [8, 9];

fn receive(driver: &mut RaftDriver, message: &Message) {
    driver.peer_message(MemberId(message.from), message.encode_to_vec().into(), READINESS).unwrap();
}

/// Returns the messages that the driver sends once its log is durable.
fn sent(driver: &mut RaftDriver) -> Vec<Message> {
    let (mut ready, write): (Ready, u64) = drain(driver);
    driver.wal_done(write, &mut ready);
    ready.messages.iter().map(|(_, sent)| Message::decode(&sent.encode_after(0)[1..]).unwrap()).collect()
}

fn receivers(messages: &[Message], kind: MessageType) -> Vec<u64> {
    let of_kind = messages.iter().filter(|message| message.msg_type == kind as i32);
    let mut receivers: Vec<u64> = of_kind.map(|message| message.to).collect();
    receivers.sort_unstable();
    receivers
}

fn members(voters: &[u64], observers: &[u64]) -> ConfState {
    ConfState { learners: observers.iter().copied().map(MemberId).collect(), ..conf(voters) }
}

/// Returns the leader of three voters and two observers, which has applied an entry of its term.
fn settled_leader() -> RaftDriver {
    let mut leader = leader_of(&[1, 2, 3]);
    sent(&mut leader);
    let index = leader.last_index();
    let term = leader.term().0;
    receive(&mut leader, &Message { term, index: index.0, ..message(MessageType::MsgAppendResponse) });
    sent(&mut leader);
    leader.applied(index);

    for (at, id) in OBSERVERS.into_iter().enumerate() {
        let change = MembershipChange::AddLearner(MemberId(id));
        leader.apply_membership(change, &members(&[1, 2, 3], &OBSERVERS[..=at])).unwrap();
    }
    sent(&mut leader);
    leader
}

fn request(from: u64, log_term: u64) -> Message {
    let context = Entry { data: from.to_be_bytes().to_vec().into(), ..Entry::default() };
    Message { from, term: 0, log_term, entries: vec![context], ..message(MsgReadIndex) }
}

#[test]
fn a_follower_states_its_term_and_gets_the_commit_index_without_a_round() {
    let mut follower = driver(&[1, 2, 3]);
    receive(&mut follower, &message(MsgHeartbeat));
    sent(&mut follower);
    assert!(follower.read_index(ReadRound(1)));
    let [own_request] = &sent(&mut follower)[..] else { panic!("one request") };

    let mut leader = settled_leader();
    receive(&mut leader, &Message { from: FOLLOWER, to: 1, ..own_request.clone() });
    let [response] = &sent(&mut leader)[..] else { panic!("one response") };

    receive(&mut follower, &Message { from: FOLLOWER, to: 1, ..response.clone() });
    assert_eq!(drain(&mut follower).0.reads, [(ReadRound(1), leader.committed())]);
}

#[test]
pub fn a_request_confirms_itself_only_if_all_conditions_hold() {
    let term = settled_leader().term().0;

    let mut stepped_down = settled_leader();
    stepped_down.raw.raft.become_follower(term, raft::INVALID_ID);
    let mut of_four = settled_leader();
    let fourth = MembershipChange::AddVoter(MemberId(4));
    of_four.apply_membership(fourth, &members(&[1, 2, 3, 4], &OBSERVERS)).unwrap();
    let mut changing = settled_leader();
    assert!(changing.propose_membership(fourth, Vec::new()));

    let cases = [
        ("a former leader", stepped_down, request(FOLLOWER, term)),
        ("an older release", settled_leader(), request(FOLLOWER, 0)),
        ("a later term", settled_leader(), request(FOLLOWER, term + 1)),
        ("an observer", settled_leader(), request(OBSERVERS[0], term)),
        ("a removed member", settled_leader(), request(7, term)),
        ("four voters", of_four, request(FOLLOWER, term)),
        ("a membership change", changing, request(FOLLOWER, term)),
        ("no commit in the term", leader_of(&[1, 2, 3]), request(FOLLOWER, term)),
    ];
    for (case, mut driver, request) in cases {
        receive(&mut driver, &request);
        assert!(receivers(&sent(&mut driver), MsgReadIndexResp).is_empty(), "{case}");
    }
}

#[test]
fn requests_share_one_heartbeat_for_each_voter() {
    let mut leader = settled_leader();
    let term = leader.term().0;
    receive(&mut leader, &request(FOLLOWER, 0));
    assert!(leader.read_index(ReadRound(1)));
    for observer in OBSERVERS {
        receive(&mut leader, &request(observer, term));
    }

    let round = sent(&mut leader);
    assert_eq!(receivers(&round, MsgHeartbeat), [2, 3]);

    let context = round[0].context.clone();
    receive(&mut leader, &Message { term, context, ..message(MessageType::MsgHeartbeatResponse) });
    assert_eq!(leader.raw.raft.ready_read_count(), 1);
    assert_eq!(receivers(&sent(&mut leader), MsgReadIndexResp), [2, 8, 9]);
}

#[test]
fn observers_get_the_periodic_heartbeats_between_rounds() {
    let mut leader = settled_leader();
    assert!(leader.read_index(ReadRound(1)));
    leader.tick();
    assert!(leader.read_index(ReadRound(2)));
    assert_eq!(receivers(&sent(&mut leader), MsgHeartbeat), [2, 3, 8, 9]);
}
