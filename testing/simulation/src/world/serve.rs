//! Handles client and admin calls the way the server's API layer does, but without gRPC.

use folkmoot_checkers::history::{Operation, Outcome, Refusal, Reply, ReplyBody, Request};
use folkmoot_core::auth::{Caller, Identity, ROOT};
use folkmoot_core::command::Command;
use folkmoot_core::error::{Error, Failure};
use folkmoot_core::format::WRITE_ID_FORMAT;
use folkmoot_core::mvcc::validate;
use folkmoot_core::node::{self, Input, Slot};
use folkmoot_core::types::{LeaseId, MemberId};
use folkmoot_core::write_id::{Position, WriteId};

use super::{Epoch, SimEvent, World};
use crate::client::wire;
use crate::network::HostIndex;
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, SEC, US};

/// The client number reserved for admin requests.
pub const ADMINISTRATOR: usize = usize::MAX;
/// The client number that members use when publishing their name and disk id.
pub const ANNOUNCER: usize = usize::MAX - 1;
/// One in this many attempts of writes with ids is delayed, and as many lose their answer.
const UNLUCKY_ONE_IN: u64 = 12;

/// A request to a member.
#[derive(Clone, Debug)]
pub enum CallBody {
    /// A client's call, by its index in the history.
    Operation(usize),
    /// An administrator's request, which the history does not contain.
    Admin(Admin),
}

/// A request of an administrator.
#[derive(Clone, Debug)]
pub enum Admin {
    /// Transfer the leadership to this member.
    MoveLeader(MemberId),
    /// Transfer the leadership to any other member.
    StepDown,
    /// Replicate this command.
    Command(Command),
}

/// Outcome of a request.
#[derive(Clone, Debug)]
pub enum CallResult {
    /// A client's call succeeded.
    Ok(Reply),
    /// An administrator's request succeeded.
    AdminOk(Box<node::Reply>),
    /// The request was refused or has failed.
    Error(Error),
    /// The log has answered a write with an id with this error.
    Rejected(Error),
    /// The connection broke or the request timed out; its effect is unknown.
    Lost,
    /// The member was down, so the request had no effect.
    NotConnected,
}

/// A request without an answer yet.
pub struct PendingCall {
    /// Number of the client.
    pub client: usize,
    /// The member it was sent to.
    pub host: HostIndex,
    /// The request.
    pub body: CallBody,
    /// Set for an attempt of a write with an id, whose client ends the operation itself.
    pub write: Option<WriteId>,
}

impl World {
    /// Sends a client's call to a member and records it in the history. The client receives exactly one outcome,
    /// after `timeout` at the latest.
    pub fn call(&mut self, client: usize, host: HostIndex, request: Request, timeout: Nanos) -> u64 {
        let index = self.begin_operation(client, host, request);
        self.begin_call(PendingCall { client, host, body: CallBody::Operation(index), write: None }, timeout)
    }

    /// Sends an attempt of the write that is the operation `index`. It may arrive long after its `timeout`.
    pub fn attempt(&mut self, client: usize, host: HostIndex, index: usize, id: WriteId, timeout: Nanos) {
        let member = self.hosts[host].id;
        self.history.operations[index].member = member.0;
        self.note(|| format!("attempt of call {index} to member {member}: {id:?}"));
        self.begin_call(
            PendingCall { client, host, body: CallBody::Operation(index), write: Some(id) },
            timeout,
        );
    }

    /// Returns the position that a member reports, if it runs and takes ids.
    pub fn position_of(&self, at: HostIndex) -> Option<Position> {
        let node = &self.hosts[at].running.as_ref()?.node;
        let position = Position { index: node.applied_index(), revision: node.chain_hash().0 };
        (node.status().entry_format >= WRITE_ID_FORMAT).then_some(position)
    }

    /// Adds a client's call to the history, and returns its index.
    pub fn begin_operation(&mut self, client: usize, host: HostIndex, request: Request) -> usize {
        let index = self.history.operations.len();
        self.history.operations.push(Operation {
            client: client as u64,
            member: self.hosts[host].id.0,
            invoked: self.now,
            completed: None,
            request,
            outcome: Outcome::Unknown,
        });
        let operation = &self.history.operations[index];
        let id = self.hosts[host].id;
        let request = &operation.request;
        self.trace.line(self.now, || format!("call {index} of client {client} to member {id}: {request:?}"));
        index
    }

    /// Sends an administrator's request to a member.
    pub fn call_admin(&mut self, client: usize, host: HostIndex, admin: Admin, timeout: Nanos) -> u64 {
        self.begin_call(PendingCall { client, host, body: CallBody::Admin(admin), write: None }, timeout)
    }

    fn begin_call(&mut self, pending: PendingCall, timeout: Nanos) -> u64 {
        let PendingCall { client, host, write, .. } = pending;
        self.next_call += 1;
        let call = self.next_call;
        self.calls.insert(call, pending);
        let is_late = write.is_some() && self.client_random.one_in(UNLUCKY_ONE_IN);
        let (low, high) = if is_late { (MS, 8 * SEC) } else { self.plan.client_latency };
        let latency = self.client_random.spread(low, high);
        if !self.faults.is_client_cut(client, host) {
            self.queue.push(self.now + latency, SimEvent::Arrives(call));
        }
        self.queue.push(self.now + timeout, SimEvent::TimesOut(call));
        call
    }

    pub(super) fn call_arrives(&mut self, id: u64) {
        let given_up = self.given_up.get(&id).filter(|_| !self.is_closing());
        if given_up.is_some() {
            self.sometimes.met(Situation::AttemptArrivedLate);
        }
        let Some(call) = self.calls.get(&id).or(given_up) else { return };
        let at = call.host;
        let host = &self.hosts[at];
        if host.paused_until > self.now {
            self.queue.push(host.paused_until, SimEvent::Arrives(id));
            return;
        }
        let Some(running) = &host.running else { return self.result(id, CallResult::NotConnected) };
        let epoch = host.epoch;
        // Authenticate as root at the member's current auth revision, as the server does for a client certificate.
        let revision = running.node.auth().revision();
        let caller = Caller::User(Identity::new(ROOT, revision));
        let input = match &call.body {
            CallBody::Admin(Admin::MoveLeader(target)) => {
                Ok(Some(Input::TransferLeader { slot: Slot(id), target: *target }))
            }
            CallBody::Admin(Admin::StepDown) => Ok(Some(Input::StepDown { slot: Slot(id) })),
            CallBody::Admin(Admin::Command(command)) => {
                let command = match command.caller {
                    Caller::Anonymous => command.clone().by(caller),
                    _ => command.clone(),
                };
                Ok(Some(Input::Propose { slot: Slot(id), command }))
            }
            CallBody::Operation(index) => match &self.history.operations[*index].request {
                Request::Range(range) => {
                    let status = running.node.status();
                    if range.serializable || status.sole_leader {
                        Ok(None)
                    } else if status.learner {
                        Err(Error::NotSupportedForLearner)
                    } else {
                        if status.leader.is_none() {
                            self.sometimes.met(Situation::ReadWhileNoLeader);
                        }
                        Ok(Some(Input::ReadIndex { slot: Slot(id) }))
                    }
                }
                Request::LeaseKeepAlive { id: lease } => {
                    let slot = Slot(id);
                    let lease = LeaseId::from_wire(*lease);
                    Ok(lease.map(|id| Input::LeaseRenew { slot, id, caller, owner: None }))
                }
                Request::LeaseTimeToLive { id: lease, keys } => {
                    let slot = Slot(id);
                    let keys = *keys;
                    let lease = LeaseId::from_wire(*lease);
                    Ok(lease.map(|id| Input::LeaseTimeToLive { slot, id, keys, caller }))
                }
                Request::Txn(txn) => validate::check_txn(&wire::core_txn(txn), 128).map(|()| {
                    Some(propose(id, &self.history.operations[*index].request, caller, call.write))
                }),
                request => Ok(Some(propose(id, request, caller, call.write))),
            },
        };
        match input {
            Err(error) => self.result(id, CallResult::Error(error)),
            Ok(None) => self.read_soon(id, epoch),
            Ok(Some(input)) => {
                if let Some(running) = &mut self.hosts[at].running {
                    running.waiting.insert(id);
                }
                self.give(at, input);
            }
        }
    }

    /// Returns the auth revision that a member knows; `None` if it is down.
    pub fn auth_revision(&self, at: HostIndex) -> Option<u64> {
        self.hosts[at].running.as_ref().map(|running| running.node.auth().revision())
    }

    fn read_soon(&mut self, call: u64, epoch: Epoch) {
        let pause = self.member_random.spread(5 * US, MS);
        self.queue.push(self.now + pause, SimEvent::ReadNow(call, epoch));
    }

    /// Delivers a reply of the core to the call that waits for it.
    pub(super) fn core_replies(&mut self, at: HostIndex, slot: Slot, result: Result<node::Reply, Error>) {
        let host = &mut self.hosts[at];
        let leads = host.leads();
        let epoch = host.epoch;
        let Some(running) = &mut host.running else { return };
        if !running.waiting.remove(&slot.0) {
            return self
                .fail("answers", format!("a reply to no open request; slot={} result={result:?}", slot.0));
        }
        let Some(call) = self.calls.get(&slot.0) else { return };
        let reply = match result {
            Ok(node::Reply::Rejected(error)) => return self.result(slot.0, CallResult::Rejected(error)),
            Ok(reply) => reply,
            Err(error) => return self.result(slot.0, CallResult::Error(error)),
        };
        let CallBody::Operation(index) = call.body else {
            return self.result(slot.0, CallResult::AdminOk(Box::new(reply)));
        };
        if let node::Reply::LeaseRenewed { ttl: 1.., renewal, .. } = reply {
            self.renewals.insert(slot.0, (renewal, self.history.operations[index].invoked..self.now));
        }
        match wire::reply(reply) {
            Err(error) => self.result(slot.0, CallResult::Error(error)),
            Ok(Some(reply)) => {
                if matches!(reply.body, ReplyBody::LeaseKeepAlive { ttl } if ttl > 0) && !leads {
                    self.sometimes.met(Situation::LeaseRenewedByFollower);
                }
                self.result(slot.0, CallResult::Ok(reply));
            }
            // The read index is applied, so the linearizable read may run.
            Ok(None) => {
                assert!(matches!(self.history.operations[index].request, Request::Range(_)));
                if !leads {
                    self.sometimes.met(Situation::ReadByFollower);
                }
                self.read_soon(slot.0, epoch);
            }
        }
    }

    pub(super) fn read_now(&mut self, id: u64, epoch: Epoch) {
        let Some(call) = self.calls.get(&id) else { return };
        let host = &self.hosts[call.host];
        if host.epoch != epoch {
            return self.result(id, CallResult::Lost);
        }
        if host.paused_until > self.now {
            self.queue.push(host.paused_until, SimEvent::ReadNow(id, epoch));
            return;
        }
        let Some(running) = &host.running else { return };
        let CallBody::Operation(index) = &call.body else { return };
        let Request::Range(range) = &self.history.operations[*index].request else { return };
        let reader = running.node.reader();
        match reader.range(&wire::core_range(range)) {
            Ok(response) => {
                let mut met = Vec::new();
                if range.serializable {
                    met.push(Situation::ReadSerializable);
                    if response.revision < self.ledger.revision() {
                        met.push(Situation::ReadStale);
                    }
                }
                if range.revision > 0 && range.revision < response.revision {
                    met.push(Situation::ReadAtPast);
                }
                let reply = wire::range_reply(response);
                for situation in met {
                    self.met(situation);
                }
                self.result(id, CallResult::Ok(reply));
            }
            Err(Failure::Request(error)) => {
                if error == Error::Compacted {
                    self.met(Situation::ReadCompacted);
                }
                self.result(id, CallResult::Error(error));
            }
            Err(Failure::Fatal(fatal)) => {
                let at = call.host;
                self.stops(at, "read", &fatal);
            }
        }
    }

    /// Sends an answer to the client, unless their connection is cut.
    fn result(&mut self, id: u64, result: CallResult) {
        let Some(call) = self.calls.get(&id) else { return };
        let is_lost = call.write.is_some() && self.client_random.one_in(UNLUCKY_ONE_IN);
        if is_lost || self.faults.is_client_cut(call.client, call.host) {
            return;
        }
        let (low, high) = self.plan.client_latency;
        let latency = self.client_random.spread(low, high);
        self.queue.push(self.now + latency, SimEvent::Answered(id, Box::new(result)));
    }

    /// Fails the calls and streams of a member whose process ended.
    pub(super) fn drop_connections(&mut self, at: HostIndex, waiting: impl IntoIterator<Item = u64>) {
        for id in waiting {
            self.result(id, CallResult::Lost);
        }
        let gone: Vec<u64> =
            self.streams.iter().filter(|(_, stream)| stream.host == at).map(|(id, _)| *id).collect();
        for stream in gone {
            self.stream_lost_soon(stream);
        }
    }

    /// Delivers an answer to the client, unless the call has timed out.
    pub(super) fn answered(&mut self, id: u64, result: CallResult) {
        let Some(call) = self.calls.remove(&id) else { return };
        if let CallResult::NotConnected = result {
            self.met(Situation::ConnectionRefused);
        }
        if let (CallBody::Operation(index), None) = (call.body, call.write) {
            self.end_operation(index, &result);
        }
        self.caller_receives(call.client, id, result);
    }

    /// Records the result of a client's call in the history.
    pub fn end_operation(&mut self, index: usize, result: &CallResult) {
        self.counts.answered += 1;
        let operation = &mut self.history.operations[index];
        operation.completed = Some(self.now);
        operation.outcome = outcome(result);
        self.trace.mix(index as u64);
        let remark = if operation.outcome == Outcome::Unknown { "(unknown)" } else { "" };
        self.trace.line(self.now, || format!("call {index} ends: {result:?} {remark}"));
    }

    fn caller_receives(&mut self, caller: usize, id: u64, result: CallResult) {
        match caller {
            ADMINISTRATOR => self.administrator_receives(id, result),
            ANNOUNCER => {}
            client => self.client_receives(client, id, result),
        }
    }

    pub(super) fn times_out(&mut self, id: u64) {
        let Some(call) = self.calls.remove(&id) else { return };
        let client = call.client;
        if call.write.is_some() {
            self.given_up.insert(id, call);
        } else if let CallBody::Operation(index) = call.body {
            self.met(Situation::TimedOut);
            self.history.operations[index].completed = Some(self.now);
            self.note(|| format!("call {index} times out"));
        }
        self.caller_receives(client, id, CallResult::Lost);
    }
}

fn propose(id: u64, request: &Request, caller: Caller, write: Option<WriteId>) -> Input {
    let command = Command { id: write.map(Box::new), ..wire::command(request).by(caller) };
    Input::Propose { slot: Slot(id), command }
}

/// Returns the outcome that the history records for an answer.
pub fn outcome(result: &CallResult) -> Outcome {
    let refusal = match result {
        CallResult::Ok(reply) => return Outcome::Ok(reply.clone()),
        CallResult::Rejected(error) => return outcome(&CallResult::Error(*error)),
        CallResult::NotConnected => Refusal::Other("connection refused".to_owned()),
        CallResult::Error(Error::Compacted) => Refusal::Compacted,
        CallResult::Error(Error::FutureRev) => Refusal::FutureRevision,
        CallResult::Error(Error::LeaseNotFound) => Refusal::LeaseNotFound,
        CallResult::Error(Error::LeaseExist) => Refusal::LeaseExists,
        CallResult::Error(Error::KeyNotFound) => Refusal::KeyNotFound,
        CallResult::Error(
            error @ (Error::TooManyRequests
            | Error::NoSpace
            | Error::Corrupt
            | Error::OutOfService
            | Error::NotSupportedForLearner
            | Error::NotFinalized
            | Error::WriteUnknown
            | Error::DuplicateKey),
        ) => Refusal::Other(error.to_string()),
        CallResult::Error(_) | CallResult::Lost | CallResult::AdminOk(_) => return Outcome::Unknown,
    };
    Outcome::Refused(refusal)
}
