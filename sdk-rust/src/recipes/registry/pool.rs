//! A fixed set of candidates, with the index that lets a policy pick one without a scan. Performs no I/O.

use std::collections::HashMap;

use rand::{Rng, RngExt as _};

use super::hash_ring::{HashRing, ring_bit};
use super::rotation::{Clock, Rotation};

/// What a pool needs to know of an instance.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    /// The position among the balancer's instances.
    pub index: usize,
    /// Not 0.
    pub weight: u32,
    pub id_hash: u64,
}

/// Each method returns the [`Candidate::index`] of its choice, and builds its index when it is first called.
#[derive(Debug, Default)]
pub(super) struct Pool {
    candidates: Vec<Candidate>,
    rotation: Option<Rotation>,
    /// For each candidate, the sum of the weights up to and including its own.
    sums: Vec<u64>,
    index_by_hash: HashMap<u64, usize>,
    ring_bits: u32,
}

impl Pool {
    pub fn new(candidates: Vec<Candidate>) -> Self {
        Self { candidates, ..Self::default() }
    }

    pub fn next_in_turn(&mut self, clock: &mut Clock) -> Option<usize> {
        let rotation = self.rotation.get_or_insert_with(|| {
            let weights: Vec<_> = self.candidates.iter().map(|candidate| candidate.weight).collect();
            Rotation::new(&weights, *clock)
        });
        Some(self.candidates[rotation.advance(clock)?].index)
    }

    pub fn weighted_random(&mut self, rng: &mut impl Rng) -> Option<usize> {
        if self.sums.is_empty() {
            let mut sum = 0;
            for candidate in &self.candidates {
                sum += u64::from(candidate.weight);
                self.sums.push(sum);
            }
        }
        let drawn = rng.random_range(0..*self.sums.last()?);
        Some(self.candidates[self.sums.partition_point(|sum| *sum <= drawn)].index)
    }

    /// Returns two random candidates, which differ unless there is only one.
    pub fn random_pair(&self, rng: &mut impl Rng) -> Option<[usize; 2]> {
        match self.candidates.as_slice() {
            [] => None,
            [only] => Some([only.index; 2]),
            all => {
                let first = rng.random_range(0..all.len());
                // An offset from 1 makes the second differ from the first.
                let second = (first + rng.random_range(1..all.len())) % all.len();
                Some([all[first].index, all[second].index])
            }
        }
    }

    /// `ring` must have all candidates.
    pub fn by_key(&mut self, ring: &HashRing, key: &[u8]) -> Option<usize> {
        if let [only] = self.candidates.as_slice() {
            return Some(only.index);
        }
        if self.index_by_hash.is_empty() {
            self.index_by_hash.reserve(self.candidates.len());
            for candidate in &self.candidates {
                self.index_by_hash.insert(candidate.id_hash, candidate.index);
                self.ring_bits |= ring_bit(candidate.weight);
            }
        }
        let id_hash = ring.find(key, self.ring_bits, |id_hash| self.index_by_hash.contains_key(&id_hash))?;
        self.index_by_hash.get(&id_hash).copied()
    }
}
