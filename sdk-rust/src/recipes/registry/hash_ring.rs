//! Finds the instance of a key, in a time that doesn't depend on the number of instances (LB-4). Performs no I/O.
//!
//! Each instance has [`POINTS`] positions on a ring, and each key has [`PROBES`]. An instance's cost for a key is the
//! shortest clockwise distance from a probe to one of its points, divided by its weight, and the lowest cost wins. A
//! cost depends on no other instance, so a key moves only from or to an instance that has changed. The shortest of many
//! distances is exponentially distributed, so shares follow the weights, with a standard deviation of about 3 %.
//!
//! All SDKs must compute the same costs. The rest is an index that avoids computing most of them.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};

const POINTS: u64 = 32;
const PROBES: u64 = 16;
/// A ring has at least this many buckets. It doubles them when they have more than [`BUCKET_POINTS`] on average.
const BUCKETS_MIN: usize = 16;
const BUCKET_POINTS: usize = 4;

/// Returns the hash of an instance's id, or of a key.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(*Sha256::digest(bytes).first_chunk().expect("a digest is longer"))
}

/// Returns the upper half of the `index`th output of SplitMix64.
fn position(seed: u64, index: u64) -> u32 {
    let mut state = seed.wrapping_add((index + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((state ^ (state >> 31)) >> u32::BITS) as u32
}

fn points(id_hash: u64, weight: u32) -> impl Iterator<Item = Point> {
    (0..POINTS).map(move |index| Point { position: position(id_hash, index), weight, id_hash })
}

fn probes(key: &[u8]) -> [u32; PROBES as usize] {
    let seed = hash(key);
    std::array::from_fn(|index| position(seed, POINTS + index as u64))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Point {
    position: u32,
    weight: u32,
    id_hash: u64,
}

/// The fraction `distance / weight`. Of two equal costs, that of the lower hash wins.
#[derive(Clone, Copy, Debug)]
struct Cost {
    distance: u64,
    weight: u64,
    id_hash: u64,
}

impl Cost {
    /// Higher than any real cost.
    const INFINITE: Self = Self { distance: 1, weight: 0, id_hash: 0 };

    fn of(point: &Point, probe: u32) -> Self {
        let distance = point.position.wrapping_sub(probe).into();
        Self { distance, weight: point.weight.into(), id_hash: point.id_hash }
    }

    fn is_below(&self, other: &Self) -> bool {
        let own = self.distance * other.weight;
        let others = other.distance * self.weight;
        own < others || (own == others && self.id_hash < other.id_hash)
    }
}

/// The points of the instances whose weights have the same binary logarithm.
#[derive(Debug)]
struct Ring {
    /// Equal parts of the ring, each in no order. Their number is a power of two.
    buckets: Vec<Vec<Point>>,
    count: usize,
}

impl Ring {
    fn with_buckets(buckets: usize) -> Self {
        Self { buckets: vec![Vec::new(); buckets], count: 0 }
    }

    /// Returns how many bits of a position lie within a bucket.
    fn shift(&self) -> u32 {
        u32::BITS - self.buckets.len().ilog2()
    }

    fn bucket(&mut self, point: &Point) -> &mut Vec<Point> {
        let index = point.position >> self.shift();
        &mut self.buckets[index as usize]
    }

    fn insert(&mut self, point: Point) {
        self.bucket(&point).push(point);
        self.count += 1;
        if self.count > self.buckets.len() * BUCKET_POINTS {
            self.resize(self.buckets.len() * 2);
        }
    }

    fn remove(&mut self, point: Point) {
        let bucket = self.bucket(&point);
        let Some(at) = bucket.iter().position(|other| *other == point) else { return };
        bucket.swap_remove(at);
        self.count -= 1;
        if self.buckets.len() > BUCKETS_MIN && self.count < self.buckets.len() / 2 {
            self.resize(self.buckets.len() / 2);
        }
    }

    fn resize(&mut self, buckets: usize) {
        let old = std::mem::replace(self, Self::with_buckets(buckets));
        self.count = old.count;
        for point in old.buckets.into_iter().flatten() {
            self.bucket(&point).push(point);
        }
    }

    /// Walks clockwise from a probe, until no point of at most `weight_max` can cost less than `best`.
    fn search(&self, probe: u32, weight_max: u64, best: &mut Cost, is_candidate: &impl Fn(u64) -> bool) {
        let shift = self.shift();
        let first = (probe >> shift) as usize;
        for step in 0..self.buckets.len() {
            let bucket = first + step;
            let distance_min = ((bucket as u64) << shift).saturating_sub(probe.into());
            if distance_min * best.weight > best.distance * weight_max {
                return;
            }

            for point in &self.buckets[bucket & (self.buckets.len() - 1)] {
                let cost = Cost::of(point, probe);
                if cost.is_below(best) && is_candidate(point.id_hash) {
                    *best = cost;
                }
            }
        }
    }
}

/// The points of all instances that have a weight.
#[derive(Debug, Default)]
pub(super) struct HashRing {
    /// By the logarithm of the weights. In one ring, a single heavy instance would make every search a long walk.
    rings: BTreeMap<u32, Ring>,
}

/// Returns a mask with one bit for the ring of this weight.
pub(super) fn ring_bit(weight: u32) -> u32 {
    weight.checked_ilog2().map_or(0, |class| 1 << class)
}

impl HashRing {
    pub fn insert(&mut self, id_hash: u64, weight: u32) {
        let Some(class) = weight.checked_ilog2() else { return };
        let ring = self.rings.entry(class).or_insert_with(|| Ring::with_buckets(BUCKETS_MIN));
        points(id_hash, weight).for_each(|point| ring.insert(point));
    }

    pub fn remove(&mut self, id_hash: u64, weight: u32) {
        if let Some(ring) = weight.checked_ilog2().and_then(|class| self.rings.get_mut(&class)) {
            points(id_hash, weight).for_each(|point| ring.remove(point));
        }
    }

    /// Returns the hash of the candidate with the lowest cost. `ring_bits` has the [`ring_bit`] of each candidate.
    pub fn find(&self, key: &[u8], ring_bits: u32, is_candidate: impl Fn(u64) -> bool) -> Option<u64> {
        let probes = probes(key);
        let mut best = Cost::INFINITE;
        for (class, ring) in self.rings.iter().rev().filter(|(class, _)| ring_bits & (1 << **class) != 0) {
            let weight_max = (2_u64 << *class) - 1;
            for probe in probes {
                ring.search(probe, weight_max, &mut best, &is_candidate);
            }
        }
        (best.weight > 0).then_some(best.id_hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    /// The definition: the costs of all points for all probes.
    fn scan(candidates: &[(u64, u32)], key: &[u8]) -> Option<u64> {
        let probes = probes(key);
        let all = candidates.iter().flat_map(|(id_hash, weight)| points(*id_hash, *weight));
        let costs = all.flat_map(|point| probes.map(|probe| Cost::of(&point, probe)));
        costs.reduce(|best, cost| if cost.is_below(&best) { cost } else { best }).map(|best| best.id_hash)
    }

    #[test]
    fn lb_4_the_index_finds_what_a_scan_finds() {
        for seed in 0..12 {
            let mut rng = StdRng::seed_from_u64(seed);
            let weight_max = [1, 3, 1000, u32::MAX][seed as usize % 4];
            let mut ring = HashRing::default();
            let mut members: Vec<(u64, u32)> = Vec::new();
            for step in 0..80_u8 {
                // The ring grows first, and then shrinks.
                if members.is_empty() || rng.random_bool(if step < 35 { 0.9 } else { 0.1 }) {
                    let member = (rng.random(), rng.random_range(1..=weight_max));
                    ring.insert(member.0, member.1);
                    members.push(member);
                } else {
                    let (id_hash, weight) = members.swap_remove(rng.random_range(0..members.len()));
                    ring.remove(id_hash, weight);
                }

                let share = rng.random();
                let candidates: Vec<_> = members.iter().copied().filter(|_| rng.random_bool(share)).collect();
                let bits = candidates.iter().fold(0, |bits, (_, weight)| bits | ring_bit(*weight));
                let found = ring.find(&[step], bits, |id| candidates.iter().any(|(other, _)| *other == id));
                assert_eq!(found, scan(&candidates, &[step]), "seed={seed} step={step}");
            }
        }
    }

    #[test]
    fn lb_4_the_shares_of_keys_follow_the_weights() {
        const KEYS: u32 = 10_000;
        let weights = [100, 100, 200, 600];
        let mut ring = HashRing::default();
        for (id, weight) in (0..).zip(weights) {
            ring.insert(hash(&[id]), weight);
        }

        let found: Vec<_> = (0..KEYS).map(|key| ring.find(&key.to_be_bytes(), u32::MAX, |_| true)).collect();
        for (id, weight) in (0..).zip(weights) {
            let own = Some(hash(&[id]));
            let keys = found.iter().filter(|found| **found == own).count() as u32;
            let expected = KEYS * weight / 1000;
            assert!(keys.abs_diff(expected) < expected / 7, "weight={weight} keys={keys}");
        }
    }
}
