//! Generates histories of a few concurrent requests for two keys, small enough to try all their orders.

use bytes::Bytes;
use folkmoot_checkers::history::*;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::store::Keys;

/// Time between the effects of two requests.
const STEP: Nanos = 100;
/// Longest time from a request to its effect, and from the effect to the reply.
const LATENCY_MAX: Nanos = 2 * STEP;

/// A fault of the store, which hits some requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A linearizable read returns an earlier state.
    StaleRead,
    /// A write is acknowledged but not applied.
    LostWrite,
}

/// Returns a history without ground truth. Unless the store has a bug, the history is linearizable.
pub fn generate(rng: &mut ChaCha8Rng, bug: Option<Bug>) -> History {
    let count = rng.random_range(2..8);
    let mut generator = Generator { rng, bug, states: vec![Keys::default()], values: 0 };
    History {
        operations: (0..count).map(|number| generator.operation(number)).collect(),
        ..History::default()
    }
}

/// Replaces the results of reads at a past revision. `states` holds the keys after each revision.
pub fn past_reads(request: &Request, body: &mut ReplyBody, states: &[Keys]) {
    let read = |range: &RangeRequest| {
        let state = usize::try_from(range.revision - 1).ok().and_then(|index| states.get(index));
        // A read at a future revision has no correct reply.
        state.map_or(RangeReply { count: -1, ..RangeReply::default() }, |state| state.read(range))
    };
    match (request, body) {
        (Request::Range(range), ReplyBody::Range(result)) if range.revision > 0 => *result = read(range),
        (Request::Txn(txn), ReplyBody::Txn(reply)) => {
            let branch = if reply.succeeded { &txn.success } else { &txn.failure };
            for (op, response) in branch.iter().zip(&mut reply.responses) {
                if let (OpRequest::Range(range), OpReply::Range(result)) = (op, response)
                    && range.revision > 0
                {
                    *result = read(range);
                }
            }
        }
        _ => {}
    }
}

struct Generator<'a> {
    rng: &'a mut ChaCha8Rng,
    bug: Option<Bug>,
    /// The keys after each revision, from revision 1 on.
    states: Vec<Keys>,
    values: u64,
}

impl Generator<'_> {
    /// Returns the operation that takes effect at this position.
    fn operation(&mut self, number: u64) -> Operation {
        let request = match self.rng.random_range(0..10) {
            0..3 => Request::Put(self.put()),
            3 => Request::Delete(self.delete()),
            4..8 => Request::Range(self.range()),
            _ => Request::Txn(self.txn()),
        };
        let effect = LATENCY_MAX + number * STEP;
        let invoked = effect - self.rng.random_range(1..=LATENCY_MAX);
        let mut completed = effect + self.rng.random_range(1..=LATENCY_MAX);

        let outcome = if self.chance(25) {
            // The request may take effect after the client's timeout, or never.
            completed = self.rng.random_range(invoked..=completed);
            if self.chance(70) {
                self.execute(&request);
            }
            Outcome::Unknown
        } else {
            self.execute(&request)
        };
        let member = self.rng.random_range(1..=3);
        Operation { client: number, member, invoked, completed: Some(completed), request, outcome }
    }

    fn execute(&mut self, request: &Request) -> Outcome {
        let may_be_stale = match request {
            Request::Range(range) => {
                range.revision == 0 && (range.serializable || self.strikes(Bug::StaleRead))
            }
            _ => false,
        };
        let newest = self.states.len();
        let known = if may_be_stale { self.rng.random_range(1..=newest) } else { newest };

        let mut keys = self.states[known - 1].clone();
        let Ok((mut body, events)) = keys.run(request, known as Revision + 1) else {
            return Outcome::Refused(Refusal::Other("refused".into()));
        };
        past_reads(request, &mut body, &self.states);
        let is_write = !events.is_empty();
        if is_write && !self.strikes(Bug::LostWrite) {
            self.states.push(keys);
        }
        Outcome::Ok(Reply { revision: known as Revision + Revision::from(is_write), body })
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    fn strikes(&mut self, bug: Bug) -> bool {
        self.bug == Some(bug) && self.chance(15)
    }

    fn key(&mut self) -> Bytes {
        format!("k{}", self.rng.random_range(0..2)).into()
    }

    fn key_range(&mut self) -> KeyRange {
        match self.rng.random_range(0..6) {
            0 => KeyRange::prefix("k"),
            1 => KeyRange::Span(self.key(), self.key()),
            2 => KeyRange::From(self.key()),
            _ => KeyRange::One(self.key()),
        }
    }

    fn put(&mut self) -> PutRequest {
        self.values += 1;
        let ignore_value = self.chance(3);
        PutRequest {
            key: self.key(),
            value: if ignore_value { Bytes::new() } else { format!("v{}", self.values).into() },
            lease: 0,
            prev_kv: self.chance(30),
            ignore_value,
            ignore_lease: self.chance(3),
        }
    }

    fn range(&mut self) -> RangeRequest {
        let newest = self.states.len() as Revision;
        RangeRequest {
            range: self.key_range(),
            limit: i64::from(self.chance(20)),
            revision: if self.chance(15) { self.rng.random_range(1..=newest) } else { 0 },
            serializable: self.chance(30),
            count_only: self.chance(5),
            keys_only: self.chance(5),
        }
    }

    fn delete(&mut self) -> DeleteRequest {
        DeleteRequest { range: self.key_range(), prev_kv: self.chance(30) }
    }

    fn txn(&mut self) -> TxnRequest {
        let key = self.key();
        let current = self.states.last().and_then(|keys| keys.0.get(&key)).cloned();
        let expected = current.filter(|_| self.chance(70)).unwrap_or_default();
        let target = match self.rng.random_range(0..5) {
            0 => CompareTarget::Version(expected.version),
            1 => CompareTarget::Create(expected.create_revision),
            2 => CompareTarget::Mod(expected.mod_revision),
            3 => CompareTarget::Lease(expected.lease),
            _ => CompareTarget::Value(expected.value),
        };
        let op = match self.rng.random_range(0..12) {
            0 => CompareOp::NotEqual,
            1 => CompareOp::Greater,
            2 => CompareOp::Less,
            _ => CompareOp::Equal,
        };
        let compare = vec![Compare { range: KeyRange::One(key.clone()), op, target }];

        let mut success = vec![OpRequest::Put(PutRequest { key: key.clone(), ..self.put() })];
        let other = self.put();
        if other.key != key && self.chance(50) {
            success.push(OpRequest::Put(other));
        }
        if self.chance(30) {
            success.push(OpRequest::Range(self.range()));
        }
        let failure = match self.rng.random_range(0..3) {
            0 => vec![],
            1 => vec![OpRequest::Range(self.range())],
            _ => vec![OpRequest::Delete(self.delete()), OpRequest::Range(self.range())],
        };
        TxnRequest { compare, success, failure }
    }
}
