//! Weighted round robin, in a time that grows with the logarithm of the number of candidates (LB-1). Performs no I/O.
//!
//! On a virtual clock, a candidate is due `weight` times in each [`PERIOD`], at equal distances, and the earliest one is
//! next. Candidates begin at different phases, which spreads those of equal weight. The clock is the only state that
//! outlives a change of the candidates, so frequent changes favour none of them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Far above the greatest weight, so that rounding doesn't change a share.
const PERIOD: u128 = 1 << 62;

/// The last turn. Its candidate breaks the tie between turns at the same time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    time: u128,
    candidate: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    due: u128,
    candidate: usize,
    /// The candidate's first turn in the current period.
    start: u128,
    stride: u64,
    weight: u32,
    /// Its turns so far in that period. Counting them keeps the rounding of `stride` from adding up.
    taken: u32,
}

impl Turn {
    fn skip(&mut self, turns: u64) {
        let taken = u64::from(self.taken) + turns;
        if taken < u64::from(self.weight) {
            self.taken = taken as u32;
        } else {
            self.taken = 0;
            self.start += PERIOD;
        }
        self.due = self.start + u128::from(u64::from(self.taken) * self.stride);
    }
}

#[derive(Debug)]
pub(super) struct Rotation {
    turns: BinaryHeap<Reverse<Turn>>,
}

impl Rotation {
    /// Continues after `clock`. No weight may be 0.
    pub fn new(weights: &[u32], clock: Clock) -> Self {
        // The clock may have run for any time, but all turns repeat in each period.
        let now = (clock.time % PERIOD) as u64;
        let first_turn = |(candidate, weight): (usize, &u32)| {
            let stride = PERIOD as u64 / u64::from(*weight);
            let phase = stride / (2 * weights.len() as u64) * (2 * candidate as u64 + 1);
            let earliest = now + u64::from(candidate <= clock.candidate);
            let passed = earliest.saturating_sub(phase).div_ceil(stride);
            let mut turn = Turn { due: 0, candidate, start: phase.into(), stride, weight: *weight, taken: 0 };
            turn.skip(passed);
            Reverse(turn)
        };
        Self { turns: weights.iter().enumerate().map(first_turn).collect() }
    }

    /// Returns the position of the next candidate among the weights.
    pub fn advance(&mut self, clock: &mut Clock) -> Option<usize> {
        let mut first = self.turns.peek_mut()?;
        let Reverse(turn) = &mut *first;
        *clock = Clock { time: turn.due, candidate: turn.candidate };
        turn.skip(1);
        Some(turn.candidate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    #[test]
    fn lb_1_shares_follow_the_weights_however_often_the_rotation_is_rebuilt() {
        const ROUNDS: u32 = 10;
        for seed in 0..100 {
            let mut rng = StdRng::seed_from_u64(seed);
            let weights: Vec<u32> = (0..rng.random_range(1..8)).map(|_| rng.random_range(1..12)).collect();
            let rebuilds = [0.0, 0.1, 1.0][seed as usize % 3];

            let mut clock = Clock::default();
            let mut rotation = Rotation::new(&weights, clock);
            let mut counts = vec![0_u32; weights.len()];
            for _ in 0..ROUNDS * weights.iter().sum::<u32>() {
                if rng.random_bool(rebuilds) {
                    rotation = Rotation::new(&weights, clock);
                }
                counts[rotation.advance(&mut clock).unwrap()] += 1;
            }
            let expected: Vec<_> = weights.iter().map(|weight| weight * ROUNDS).collect();
            assert_eq!(counts, expected, "seed={seed}");
        }
    }
}
