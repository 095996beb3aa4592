//! Compares the checkers with a brute-force search that tries every ordering of the operations in a small history.

#![allow(clippy::print_stdout)] // Prints counts with `--nocapture`.

use crate::small_history::{self, Bug, past_reads};
use crate::store::Keys;
use folkmoot_checkers::history::*;
use folkmoot_checkers::{Rule, Settings, check};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// A search over all orderings of the operations that are consistent with real time.
struct Search<'a> {
    operations: Vec<&'a Operation>,
}

impl Search<'_> {
    fn linearizable(&self) -> bool {
        self.go(0, &mut vec![Keys::default()])
    }

    /// Tries to complete a partial ordering. `done` is a bitmask of the operations placed so far, and `states` holds
    /// the keys after each revision.
    fn go(&self, done: u32, states: &mut Vec<Keys>) -> bool {
        let must = |operation: &Operation| operation.reply().is_some();
        if self.operations.iter().enumerate().all(|(i, operation)| done >> i & 1 == 1 || !must(operation)) {
            return true;
        }
        for (i, operation) in self.operations.iter().enumerate() {
            if done >> i & 1 == 1 || !self.may_be_next(operation, done) {
                continue;
            }
            let revision = states.len() as Revision;
            let mut keys = states.last().expect("revision 1").clone();
            let Ok((mut body, events)) = keys.run(&operation.request, revision + 1) else { continue };
            if let Some(reply) = operation.reply() {
                let claimed = if events.is_empty() { revision } else { revision + 1 };
                past_reads(&operation.request, &mut body, states);
                if reply.revision != claimed || reply.body != body {
                    continue;
                }
            } else if events.is_empty() {
                // If an operation of unknown outcome would change nothing here, placing it is the same as leaving it
                // out.
                continue;
            }
            let changed = !events.is_empty();
            if changed {
                states.push(keys);
            }
            if self.go(done | 1 << i, states) {
                return true;
            }
            if changed {
                states.pop();
            }
        }
        false
    }

    /// Whether the operation can be next: all operations that completed before it was invoked have already been placed.
    /// Serializable reads can come earlier, because they may be stale.
    fn may_be_next(&self, operation: &Operation, done: u32) -> bool {
        !operation.request.is_linearizable()
            || self.operations.iter().enumerate().all(|(i, other)| {
                done >> i & 1 == 1
                    || other.reply().is_none()
                    || other.completed.is_some_and(|completed| completed >= operation.invoked)
            })
    }
}

fn perturb(history: &mut History, rng: &mut ChaCha8Rng) {
    let count = history.operations.len();
    let a = rng.random_range(0..count);
    let b = rng.random_range(0..count);
    let other = history.operations[b].clone();
    let operation = &mut history.operations[a];
    match rng.random_range(0..7) {
        0 => {
            if let Outcome::Ok(reply) = &mut operation.outcome {
                reply.revision += if rng.random_bool(0.5) { 1 } else { -1 };
            }
        }
        1 => {
            (operation.invoked, operation.completed) =
                (other.invoked, other.completed.or(operation.completed));
            if operation.completed.is_some_and(|completed| completed < operation.invoked) {
                operation.completed = Some(operation.invoked);
            }
        }
        2 => operation.outcome = Outcome::Unknown,
        3 => operation.outcome = Outcome::Refused(Refusal::Other("busy".into())),
        4 => {
            if let (Outcome::Ok(reply), Outcome::Ok(theirs)) = (&mut operation.outcome, &other.outcome)
                && std::mem::discriminant(&reply.body) == std::mem::discriminant(&theirs.body)
            {
                reply.body = theirs.body.clone();
            }
        }
        5 => {
            if let Outcome::Ok(Reply { body: ReplyBody::Range(response), .. }) = &mut operation.outcome
                && response.kvs.pop().is_some()
            {
                response.count -= 1;
            }
        }
        _ => {
            history.operations.remove(a);
        }
    }
}

#[test]
fn the_witness_agrees_with_a_search_over_all_orders() {
    let mut legal = 0;
    let mut illegal = 0;
    let mut missed = 0;
    for seed in 0..12_000 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let bug = [None, Some(Bug::StaleRead), Some(Bug::LostWrite), None][seed as usize % 4];
        let mut history = small_history::generate(&mut rng, bug);
        for _ in 0..rng.random_range(0..3) {
            perturb(&mut history, &mut rng);
        }
        let report = check(&history, &Settings::default());
        if report.has(Rule::Recording) {
            continue;
        }
        let operations = history
            .operations
            .iter()
            .filter(|operation| !matches!(operation.outcome, Outcome::Refused(_)))
            .collect();
        if (Search { operations }).linearizable() {
            legal += 1;
            assert!(report.is_ok(), "seed {seed}: a false alarm\n{report}\n{:#?}", history.operations);
        } else {
            illegal += 1;
            if report.is_ok() {
                missed += 1;
                let unknown = report.counts.unknown > 0;
                assert!(unknown, "seed {seed}: violation missed\n{:#?}", history.operations);
            }
        }
    }
    println!("{legal} legal, {illegal} illegal, of these {missed} missed because of unknown outcomes");
    assert!(legal > 1000 && illegal > 1000);
    assert!(missed * 20 < illegal, "{missed} of {illegal} violations missed");
}
