//! Picks a service instance for each call. Performs no I/O: the caller supplies the time and the random generator.
//!
//! Instances are filtered by health (`Up`, or `Degraded` if none is up), then by their ejections for repeated failures,
//! and then by zone. The policy picks among the rest. If fewer than half of the instances are usable, health is ignored
//! so that the few healthy ones are not overloaded. The candidates are kept until an instance changes, or an ejection
//! begins or ends, so a pick scans nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::{Rng, RngExt as _};

use super::hash_ring::{self, HashRing};
use super::instance::{Health, Instance};
use super::pool::{Candidate, Pool};
use super::rotation::Clock;
use crate::clock::BootInstant;

/// Load balancing policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum Policy {
    /// Each instance in turn, evenly spread and in proportion to the weights.
    #[default]
    RoundRobin,
    /// A random instance, in proportion to the weights.
    WeightedRandom,
    /// The less loaded of two random instances.
    P2c,
    /// An instance chosen by hashing the key passed to
    /// [`Balancer::pick_for`](crate::recipes::registry::Balancer::pick_for). A key maps to the same instance for as
    /// long as that instance is available.
    RingHash,
}

/// Result of a call to an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The call succeeded.
    Success,
    /// The instance failed.
    Failure,
}

/// Consecutive failures after which an instance is ejected.
const FAILURES_MAX: u32 = 5;
/// Each failure since the last success multiplies an instance's estimated load by this factor.
const FAILURE_WEIGHT: u32 = 10;
/// Idle time after which a measured latency has decayed to about a third.
const FADES_IN: Duration = Duration::from_secs(3);
/// Latency of an instance before its first answer. It counts as fast, so that it receives a call.
const LATENCY_MIN_SECONDS: f64 = 1e-6;
/// Greatest weight of the smoothed latency against a new measurement.
const OLD_LATENCY_WEIGHT_MAX: f64 = 0.8;

/// Each further ejection of an instance lasts longer by this time, up to [`EJECTION_MAX`].
const EJECTION_FIRST: Duration = Duration::from_secs(30);
const EJECTION_MAX: Duration = Duration::from_secs(300);
/// A low rate of success ejects an instance only while fewer than one in this many are ejected.
const INSTANCES_PER_EJECTION: usize = 10;

/// Period over which the rates of success are compared.
const WINDOW: Duration = Duration::from_secs(10);
/// The comparison counts only instances with this many calls, and needs [`WINDOW_HOSTS_MIN`] of them.
const WINDOW_REQUESTS_MIN: u32 = 100;
const WINDOW_HOSTS_MIN: usize = 5;
/// An instance is ejected if its rate of success is more than this many standard deviations below the mean.
const DEVIATIONS: f64 = 1.9;

/// Usable instances that a preference for the client's zone needs: in all, and in that zone.
const ZONE_INSTANCES_MIN: usize = 6;
const ZONE_OWN_MIN: usize = 2;
/// The client's zone receives all calls if it has at least this part of the instances of an average zone.
const ZONE_SHARE_MIN: f64 = 0.5;

/// The calls to one instance that have ended in the current [`WINDOW`].
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    calls: u32,
    successes: u32,
}

impl Window {
    /// Returns `None` if there were too few calls.
    fn success_rate(self) -> Option<f64> {
        (self.calls >= WINDOW_REQUESTS_MIN).then(|| f64::from(self.successes) / f64::from(self.calls))
    }
}

#[derive(Clone, Debug)]
struct InstanceStats {
    instance: Arc<Instance>,
    /// Copies from `instance`. A scan after each change would otherwise follow a pointer for each instance.
    health: Health,
    weight: u32,
    id_hash: u64,
    inflight: u32,
    /// Smoothed latency in seconds; 0 before the first answer. It decays while there are no calls. Otherwise an
    /// instance that was slow once, for example during its first connection, would never be picked again.
    latency: f64,
    /// When the last call to this instance ended.
    last_call: Option<BootInstant>,
    failures: u32,
    /// Unlike `failures`, an ejection doesn't reset it.
    has_last_call_failed: bool,
    ejections: u32,
    ejected_until: Option<BootInstant>,
    window: Window,
}

impl InstanceStats {
    fn new(instance: Instance) -> Self {
        Self {
            health: instance.health,
            weight: instance.weight,
            id_hash: hash_ring::hash(instance.id.as_bytes()),
            instance: Arc::new(instance),
            inflight: 0,
            latency: 0.0,
            last_call: None,
            failures: 0,
            has_last_call_failed: false,
            ejections: 0,
            ejected_until: None,
            window: Window::default(),
        }
    }

    fn is_ejected(&self, now: BootInstant) -> bool {
        self.ejected_until.is_some_and(|until| now < until)
    }

    /// An old failure says nothing, as for an instance in another zone that has had no calls since.
    fn is_failing(&self, now: BootInstant) -> bool {
        self.has_last_call_failed && self.last_call.is_some_and(|at| now.since(at) < EJECTION_FIRST)
    }

    /// Returns the weight of the last measured latency, which decays from 1 to 0.
    fn freshness(&self, now: BootInstant) -> f64 {
        let since = self.last_call.map_or(0.0, |last_call| now.since(last_call).as_secs_f64());
        (-since / FADES_IN.as_secs_f64()).exp()
    }

    /// Estimates the cost of one more call: the open calls and this one, times the latency, divided by the weight.
    /// Recent failures multiply it.
    fn load(&self, now: BootInstant) -> f64 {
        let latency = (self.latency * self.freshness(now)).max(LATENCY_MIN_SECONDS);
        let load = (f64::from(self.inflight) + 1.0) * latency;
        // An instance that fails immediately has no open calls, and would look like the least loaded one.
        let penalty = f64::from(FAILURE_WEIGHT.pow(self.failures.min(FAILURES_MAX)));
        load * penalty / f64::from(self.weight.max(1))
    }

    /// Counts a success, and moves the smoothed latency towards the measured one.
    fn record_success(&mut self, latency: Duration, now: BootInstant) {
        // The first measurement stands alone. Later, the old latency counts less the older it is.
        let old_weight =
            if self.latency == 0.0 { 0.0 } else { self.freshness(now).min(OLD_LATENCY_WEIGHT_MAX) };
        self.latency = self.latency * old_weight + latency.as_secs_f64() * (1.0 - old_weight);
        self.window.successes += 1;
        self.failures = 0;
    }

    fn record_failure(&mut self, latency: Duration, now: BootInstant) {
        // A quick failure does not prove that the instance is fast, but a timeout proves that it is slow.
        self.latency = self.latency.max(latency.as_secs_f64());
        // Calls that were still open at an ejection don't count towards the next one.
        if !self.is_ejected(now) {
            self.failures = self.failures.saturating_add(1);
        }
    }
}

/// The instances among which the policy picks.
#[derive(Debug)]
struct Candidates {
    /// The preferred ones, and those of the other zones if the client's zone is too small.
    pools: [Pool; 2],
    /// The part of the calls that goes to the first pool.
    preferred_share: f64,
    /// The end of the next ejection.
    valid_until: Option<BootInstant>,
}

/// The instances of a service, with the latency and failure statistics that this client has collected for them.
#[derive(Debug)]
pub(crate) struct Picker {
    /// Sorted by id, so that round robin doesn't depend on the order of the registrations.
    hosts: Vec<InstanceStats>,
    policy: Policy,
    zone: String,
    window_end: Option<BootInstant>,
    /// `None` after a change of `hosts`, or of their ejections.
    candidates: Option<Candidates>,
    /// Has all of `hosts` if the policy needs that.
    ring: Option<HashRing>,
    /// The round robin of each pool. Retries have their own, so that they skip nobody's turn.
    clocks: [Clock; 2],
    retry_clocks: [Clock; 2],
}

impl Picker {
    pub fn new(policy: Policy, zone: String) -> Self {
        Self {
            hosts: Vec::new(),
            policy,
            zone,
            window_end: None,
            candidates: None,
            ring: (policy == Policy::RingHash).then(HashRing::default),
            clocks: Default::default(),
            retry_clocks: Default::default(),
        }
    }

    /// Replaces the instances. An instance that was already known keeps its statistics, unless it has restarted.
    pub fn set(&mut self, instances: impl IntoIterator<Item = Instance>) {
        let instances = Vec::from_iter(instances);
        let ids: BTreeSet<_> = instances.iter().map(|instance| instance.id.as_str()).collect();
        self.remove_where(|id| !ids.contains(id));
        self.update(instances, &[]);
    }

    /// Applies a change. It copies no other instance, so that a flood of registrations stays cheap.
    pub fn update(&mut self, put: impl IntoIterator<Item = Instance>, removed: &[Instance]) {
        self.candidates = None;
        if !removed.is_empty() {
            let ids: BTreeSet<_> = removed.iter().map(|instance| instance.id.as_str()).collect();
            self.remove_where(|id| ids.contains(id));
        }

        let mut added = Vec::new();
        for instance in put {
            let Some(at) = self.position(&instance.id) else {
                added.push(InstanceStats::new(instance));
                continue;
            };
            let host = &mut self.hosts[at];
            if let Some(ring) = self.ring.as_mut().filter(|_| host.weight != instance.weight) {
                ring.remove(host.id_hash, host.weight);
                ring.insert(host.id_hash, instance.weight);
            }
            // The same incarnation keeps its statistics. A restarted instance begins with new ones.
            if host.instance.incarnation == instance.incarnation {
                host.health = instance.health;
                host.weight = instance.weight;
                host.instance = Arc::new(instance);
            } else {
                *host = InstanceStats::new(instance);
            }
        }

        if let Some(ring) = &mut self.ring {
            added.iter().for_each(|host| ring.insert(host.id_hash, host.weight));
        }
        if let [only] = added.as_slice() {
            let at = self.hosts.partition_point(|host| host.instance.id < only.instance.id);
            self.hosts.insert(at, added.remove(0));
        } else if !added.is_empty() {
            self.hosts.append(&mut added);
            self.hosts.sort_by(|a, b| a.instance.id.cmp(&b.instance.id));
        }
    }

    fn remove_where(&mut self, is_removed: impl Fn(&str) -> bool) {
        for host in self.hosts.extract_if(.., |host| is_removed(&host.instance.id)) {
            if let Some(ring) = &mut self.ring {
                ring.remove(host.id_hash, host.weight);
            }
        }
    }

    fn position(&self, id: &str) -> Option<usize> {
        self.hosts.binary_search_by(|host| host.instance.id.as_str().cmp(id)).ok()
    }

    /// Returns the index of a picked instance, unless it has left or restarted since.
    fn position_of_run(&self, instance: &Instance) -> Option<usize> {
        self.position(&instance.id).filter(|at| self.hosts[*at].instance.incarnation == instance.incarnation)
    }

    /// Returns the indexes of the instances that have a weight, and one of the `wanted` states.
    fn with_health(&self, wanted: &[Health]) -> Vec<usize> {
        let is_wanted = |host: &InstanceStats| host.weight > 0 && wanted.contains(&host.health);
        (0..self.hosts.len()).filter(|index| is_wanted(&self.hosts[*index])).collect()
    }

    /// Returns the indexes of the instances that are up, or else of the degraded ones. If those are fewer than half,
    /// also returns the unhealthy ones, so that the few healthy ones are not overloaded.
    fn by_health(&self) -> Vec<usize> {
        let mut usable = self.with_health(&[Health::Up]);
        if usable.is_empty() {
            usable = self.with_health(&[Health::Degraded]);
        }

        // Draining, starting and maintenance are deliberate states, so they do not count as failures.
        let possible = self.with_health(&[Health::Up, Health::Degraded, Health::Down]);
        let is_below_half = usable.len() * 2 < possible.len();
        if is_below_half { possible } else { usable }
    }

    fn not_ejected(&self, mut indexes: Vec<usize>, now: BootInstant) -> Vec<usize> {
        indexes.retain(|index| !self.hosts[*index].is_ejected(now));
        indexes
    }

    /// Splits `usable` into the client's zone and the others, and returns the share of calls that this zone can handle.
    /// Without a preference, the first list has all.
    fn by_zone(&self, usable: Vec<usize>) -> ([Vec<usize>; 2], f64) {
        if self.zone.is_empty() || usable.len() < ZONE_INSTANCES_MIN {
            return ([usable, Vec::new()], 1.0);
        }

        let (in_own_zone, in_other_zones): (Vec<usize>, Vec<usize>) =
            usable.iter().partition(|index| self.hosts[**index].instance.zone == self.zone);
        if in_own_zone.len() < ZONE_OWN_MIN || in_other_zones.is_empty() {
            return ([usable, Vec::new()], 1.0);
        }

        let zones: BTreeSet<_> = usable.iter().map(|index| &self.hosts[*index].instance.zone).collect();
        let average_per_zone = usable.len() as f64 / zones.len() as f64;
        // If clients are spread evenly over the zones, this is the part of its clients' calls that the zone can handle.
        let share = in_own_zone.len() as f64 / average_per_zone;
        ([in_own_zone, in_other_zones], if share >= ZONE_SHARE_MIN { 1.0 } else { share })
    }

    /// Scans the instances for those that may receive a call, at none of the addresses in `tried`.
    fn find_candidates(&self, now: BootInstant, tried: &[String]) -> Candidates {
        let mut usable = self.not_ejected(self.by_health(), now);
        if usable.is_empty() {
            usable = self.not_ejected(self.with_health(&[Health::Degraded]), now);
        }
        if usable.is_empty() {
            usable = self.by_health();
        }
        if !tried.is_empty() {
            usable.retain(|index| !tried.contains(&self.hosts[*index].instance.addr()));
        }

        let candidate = |index: usize| {
            let host = &self.hosts[index];
            Candidate { index, weight: host.weight, id_hash: host.id_hash }
        };
        let (indexes, preferred_share) = self.by_zone(usable);
        Candidates {
            pools: indexes.map(|indexes| Pool::new(indexes.into_iter().map(candidate).collect())),
            preferred_share,
            valid_until: self
                .hosts
                .iter()
                .filter_map(|host| host.ejected_until)
                .filter(|until| now < *until)
                .min(),
        }
    }

    /// Picks an instance, and counts the call as started. The key is used only by [`Policy::RingHash`].
    pub fn pick(&mut self, now: BootInstant, key: &[u8], rng: &mut impl Rng) -> Option<Arc<Instance>> {
        self.pick_untried(now, key, &[], rng)
    }

    /// Like [`Picker::pick`], but leaves out the addresses in `tried`. That takes a scan.
    pub fn pick_untried(
        &mut self,
        now: BootInstant,
        key: &[u8],
        tried: &[String],
        rng: &mut impl Rng,
    ) -> Option<Arc<Instance>> {
        let mut for_retry = (!tried.is_empty()).then(|| self.find_candidates(now, tried));
        if self.candidates.as_ref().is_none_or(|kept| kept.valid_until.is_some_and(|until| until <= now)) {
            self.candidates = Some(self.find_candidates(now, &[]));
        }
        let (candidates, clocks) = match &mut for_retry {
            Some(candidates) => (candidates, &mut self.retry_clocks),
            None => (self.candidates.as_mut()?, &mut self.clocks),
        };

        // If the client's zone is too small, the excess calls spill over to the other zones.
        let spills = candidates.preferred_share < 1.0 && !rng.random_bool(candidates.preferred_share);
        let pool = &mut candidates.pools[usize::from(spills)];
        let chosen = match self.policy {
            Policy::RoundRobin => pool.next_in_turn(&mut clocks[usize::from(spills)])?,
            Policy::WeightedRandom => pool.weighted_random(rng)?,
            Policy::P2c => {
                let [first, second] = pool.random_pair(rng)?;
                if self.hosts[second].load(now) < self.hosts[first].load(now) { second } else { first }
            }
            Policy::RingHash => pool.by_key(self.ring.as_ref()?, key)?,
        };
        self.hosts[chosen].inflight += 1;
        Some(self.hosts[chosen].instance.clone())
    }

    /// Ends a call that says nothing about the instance, such as one that the caller has cancelled.
    pub fn discard(&mut self, instance: &Instance) {
        if let Some(index) = self.position_of_run(instance) {
            self.hosts[index].inflight = self.hosts[index].inflight.saturating_sub(1);
        }
    }

    /// Records the end of a call to the instance. If the instance has restarted since, the result is ignored.
    pub fn done(&mut self, instance: &Instance, outcome: Outcome, latency: Duration, now: BootInstant) {
        let Some(index) = self.position_of_run(instance) else { return };

        let host = &mut self.hosts[index];
        host.inflight = host.inflight.saturating_sub(1);
        host.window.calls += 1;
        match outcome {
            Outcome::Success => host.record_success(latency, now),
            Outcome::Failure => host.record_failure(latency, now),
        }
        host.has_last_call_failed = outcome == Outcome::Failure;
        host.last_call = Some(now);

        if host.failures >= FAILURES_MAX {
            self.eject_if_others_work(index, now);
        }
        self.evaluate_window(now);
    }

    /// Ejects a failing instance if another one can take its calls. If all fail, the cause is probably a shared one, such
    /// as their database or an overload, so all ejections end.
    fn eject_if_others_work(&mut self, index: usize, now: BootInstant) {
        self.candidates = None;
        let eligible = [self.by_health(), self.with_health(&[Health::Degraded])].concat();
        let remaining = self.not_ejected(eligible, now);
        if remaining.iter().any(|other| !self.hosts[*other].is_failing(now)) {
            eject(&mut self.hosts[index], now);
            return;
        }

        for host in &mut self.hosts {
            host.ejected_until = None;
            // Otherwise the first instance to recover would get the others ejected by their next failure.
            host.failures = 0;
        }
    }

    /// Returns how many more outliers may be ejected. Even a small service allows one ejection.
    fn ejections_left(&self, now: BootInstant) -> usize {
        let ejected_max = (self.hosts.len() / INSTANCES_PER_EJECTION).max(1);
        let ejected = self.hosts.iter().filter(|host| host.is_ejected(now)).count();
        ejected_max.saturating_sub(ejected)
    }

    /// At the end of each window, ejects instances that succeed much less often than the others.
    fn evaluate_window(&mut self, now: BootInstant) {
        let end = *self.window_end.get_or_insert(now + WINDOW);
        if now < end {
            return;
        }
        self.window_end = Some(now + WINDOW);

        let rates: Vec<f64> = self.hosts.iter().filter_map(|host| host.window.success_rate()).collect();
        if rates.len() >= WINDOW_HOSTS_MIN {
            let rate_min = least_normal_rate(&rates);
            let mut ejections_left = self.ejections_left(now);
            for host in &mut self.hosts {
                let is_outlier = host.window.success_rate().is_some_and(|rate| rate < rate_min);
                if ejections_left > 0 && is_outlier && !host.is_ejected(now) {
                    eject(host, now);
                    ejections_left -= 1;
                    self.candidates = None;
                }
            }
        }

        for host in &mut self.hosts {
            host.window = Window::default();
        }
    }

    pub fn instances(&self) -> Vec<Instance> {
        self.hosts.iter().map(|host| Instance::clone(&host.instance)).collect()
    }
}

/// Returns the rate that lies [`DEVIATIONS`] standard deviations below the mean.
fn least_normal_rate(rates: &[f64]) -> f64 {
    let count = rates.len() as f64;
    let mean = rates.iter().sum::<f64>() / count;
    let variance = rates.iter().map(|rate| (rate - mean).powi(2)).sum::<f64>() / count;
    mean - DEVIATIONS * variance.sqrt()
}

/// Takes an instance out of the balancing, for longer with each ejection.
fn eject(host: &mut InstanceStats, now: BootInstant) {
    host.ejections += 1;
    host.failures = 0;
    let time = EJECTION_FIRST.saturating_mul(host.ejections).min(EJECTION_MAX);
    host.ejected_until = Some(now + time);
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    fn at(seconds: u64) -> BootInstant {
        BootInstant::from_nanos(seconds * 1_000_000_000)
    }

    fn engine(policy: Policy, weights: &[u32]) -> Picker {
        let mut engine = Picker::new(policy, String::new());
        engine.set(
            weights
                .iter()
                .enumerate()
                .map(|(n, weight)| Instance::new("s", format!("h{n}:1")).id(format!("{n}")).weight(*weight)),
        );
        engine
    }

    fn picks(engine: &mut Picker, count: usize) -> Vec<String> {
        let mut rng = StdRng::seed_from_u64(1);
        (0..count)
            .filter_map(|n| engine.pick(at(0), format!("{n}").as_bytes(), &mut rng))
            .map(|i| i.id.clone())
            .collect()
    }

    fn done(engine: &mut Picker, id: &str, outcome: Outcome, latency: Duration, now: BootInstant) {
        let instance = engine.instances().into_iter().find(|instance| instance.id == id).unwrap();
        engine.done(&instance, outcome, latency, now);
    }

    fn share(picks: &[String], id: &str) -> usize {
        picks.iter().filter(|pick| *pick == id).count()
    }

    #[test]
    fn lb_1_round_robin_spreads_picks_evenly_by_weight() {
        let mut engine = engine(Policy::RoundRobin, &[5, 1, 1, 0]);
        assert_eq!(picks(&mut engine, 7), ["0", "0", "0", "1", "0", "0", "2"]);
    }

    #[test]
    fn lb_2_random_picks_follow_the_weights() {
        let picks = picks(&mut engine(Policy::WeightedRandom, &[30, 10, 0]), 4000);
        assert!((2800..3200).contains(&share(&picks, "0")), "{}", share(&picks, "0"));
        assert_eq!(share(&picks, "2"), 0);
    }

    #[test]
    fn lb_3_the_less_loaded_of_two_instances_is_picked() {
        let mut engine = engine(Policy::P2c, &[1, 1]);
        let mut rng = StdRng::seed_from_u64(1);
        engine.pick(at(0), b"", &mut rng);
        done(&mut engine, "0", Outcome::Success, Duration::from_millis(100), at(0));
        done(&mut engine, "1", Outcome::Success, Duration::from_millis(1), at(0));
        let picks = picks(&mut engine, 20);
        assert!(share(&picks, "1") >= 19, "{picks:?}");
    }

    #[test]
    fn lb_3_an_instance_that_was_slow_once_is_tried_again() {
        let mut engine = engine(Policy::P2c, &[1, 1]);
        let mut rng = StdRng::seed_from_u64(1);
        done(&mut engine, "0", Outcome::Success, Duration::from_millis(100), at(0));
        done(&mut engine, "1", Outcome::Success, Duration::from_millis(1), at(0));
        let mut picked = 0;
        for second in 1..40 {
            let host = engine.pick(at(second), b"", &mut rng).unwrap();
            picked += usize::from(host.id == "0");
            engine.done(&host, Outcome::Success, Duration::from_millis(1), at(second));
        }
        assert!(picked >= 10, "{picked}");
    }

    #[test]
    fn lb_3_an_instance_that_fails_fast_does_not_look_idle() {
        let mut engine = engine(Policy::P2c, &[1, 1, 1, 1]);
        let mut rng = StdRng::seed_from_u64(1);
        let dead = ["2", "3"];
        let mut failures = 0;
        for n in 0..400 {
            let host = engine.pick(at(0), b"", &mut rng).unwrap();
            let fails = n >= 40 && dead.contains(&host.id.as_str());
            failures += usize::from(fails);
            let (outcome, took) = if fails { (Outcome::Failure, 1) } else { (Outcome::Success, 20) };
            engine.done(&host, outcome, Duration::from_millis(took), at(0));
        }
        // A call fails only if both random choices are failing instances. Once one of the two is ejected, that can no
        // longer happen.
        assert!(failures < 40, "{failures}");
        let host = engine.hosts.iter().find(|host| host.instance.id == "2").unwrap();
        assert!(host.latency > 0.015, "a fast failure must not lower the latency: {}", host.latency);
    }

    #[test]
    fn lb_4_a_key_keeps_its_instance_when_another_instance_leaves() {
        let mut all = engine(Policy::RingHash, &[1, 1, 1, 1]);
        let before = picks(&mut all, 400);
        let mut fewer = engine(Policy::RingHash, &[1, 1, 1]);
        let after = picks(&mut fewer, 400);
        let moved = before.iter().zip(&after).filter(|(before, after)| before != after).count();
        assert_eq!(moved, share(&before, "3"), "only keys of the removed instance move");
        assert!((60..140).contains(&moved));
    }

    #[test]
    fn lb_4_kept_candidates_pick_what_a_new_scan_picks() {
        const HEALTHS: [Health; 5] =
            [Health::Up, Health::Up, Health::Degraded, Health::Down, Health::Draining];
        for seed in 0..30 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut kept = Picker::new(Policy::RingHash, "0".into());
            let mut now = at(0);
            for step in 0..60_u8 {
                let instance = Instance::new("s", "h:1")
                    .id(rng.random_range(0..12_u8).to_string())
                    .weight(rng.random_range(0..5))
                    .health(HEALTHS[rng.random_range(0..HEALTHS.len())])
                    .zone(rng.random_range(0..2_u8).to_string());
                match rng.random_range(0..6) {
                    0 => kept.update([], &[instance]),
                    1 => (0..5).for_each(|_| kept.done(&instance, Outcome::Failure, Duration::ZERO, now)),
                    2 => now = now + Duration::from_secs(20),
                    _ => kept.update([instance], &[]),
                }

                let mut scanning = Picker::new(Policy::RingHash, "0".into());
                scanning.set(kept.instances());
                scanning.hosts.clone_from(&kept.hosts);
                for key in 0..4 {
                    let pick = |picker: &mut Picker| {
                        picker.pick(now, &[step, key], &mut StdRng::seed_from_u64(seed))
                    };
                    assert_eq!(pick(&mut kept), pick(&mut scanning), "seed={seed} step={step}");
                }
            }
        }
    }

    #[test]
    #[cfg(feature = "config")]
    fn the_go_vectors_of_hashing_are_current() {
        use serde_json::json;

        let mut cases = Vec::new();
        for weights in [&[1, 1, 1][..], &[1, 2, 5], &[100, 30, 70], &[u32::MAX, 1 << 31, 1], &[100; 9]] {
            let mut picker = engine(Policy::RingHash, weights);
            let describe = |instance: &Instance| json!({"id": instance.id, "weight": instance.weight});
            let instances: Vec<_> = picker.instances().iter().map(describe).collect();
            for (key, chosen) in picks(&mut picker, 30).iter().enumerate() {
                cases.push(json!({"key": key.to_string(), "instances": instances, "chosen": chosen}));
            }
        }
        crate::recipes::go_vectors::check("hashing.json", cases);
    }

    #[test]
    fn lb_5_the_local_zone_is_preferred_if_it_has_enough_instances() {
        let mut engine = engine(Policy::RoundRobin, &[1; 6]);
        engine.zone = "a".into();
        let zoned = |zones: [&str; 6]| -> Vec<Instance> {
            zones
                .iter()
                .enumerate()
                .map(|(n, zone)| Instance::new("s", "h:1").id(format!("{n}")).zone(*zone))
                .collect()
        };
        engine.set(zoned(["a", "a", "a", "b", "b", "b"]));
        let chosen = picks(&mut engine, 60);
        assert_eq!(share(&chosen, "3") + share(&chosen, "4") + share(&chosen, "5"), 0);
        engine.set(zoned(["a", "b", "b", "b", "b", "b"]));
        assert!(share(&picks(&mut engine, 60), "0") < 20, "one local instance is too few");
    }

    #[test]
    fn lb_7_every_failing_instance_is_avoided_while_another_works() {
        const POLICIES: [Policy; 4] =
            [Policy::RoundRobin, Policy::WeightedRandom, Policy::P2c, Policy::RingHash];
        for (seed, policy) in (0..100).zip(POLICIES.into_iter().cycle()) {
            let mut rng = StdRng::seed_from_u64(seed);
            let count = rng.random_range(2..12);
            let hanging = rng.random_range(1..count);
            // The working instances may all be degraded, or in another zone.
            let health = if rng.random() { Health::Up } else { Health::Degraded };
            let zone = if rng.random() { "own" } else { "other" };
            let mut engine = Picker::new(policy, "own".into());
            engine.set((0..count).map(|n| match n < hanging {
                true => Instance::new("s", "hangs:1").id(format!("{n}")).zone("own"),
                false => Instance::new("s", "works:1").id(format!("{n}")).zone(zone).health(health),
            }));

            let mut failures = 0;
            for call in 0..200_u8 {
                let instance = engine.pick(at(0), &[call], &mut rng).unwrap();
                let outcome = if instance.host == "hangs" { Outcome::Failure } else { Outcome::Success };
                failures += u32::from(outcome == Outcome::Failure);
                engine.done(&instance, outcome, Duration::ZERO, at(0));
            }
            assert!(failures <= hanging * FAILURES_MAX, "seed={seed} failures={failures}");
        }
    }

    #[test]
    fn lb_7_no_instance_stays_ejected_once_all_have_failed() {
        let mut engine = engine(Policy::RoundRobin, &[1, 1, 1]);
        for id in ["0", "1", "2", "0", "1"] {
            (0..5).for_each(|_| done(&mut engine, id, Outcome::Failure, Duration::ZERO, at(0)));
        }
        assert_eq!(picks(&mut engine, 3), ["0", "1", "2"]);
    }

    #[test]
    fn lb_7_the_first_ejection_lasts_30_s_however_many_open_calls_fail() {
        let mut engine = engine(Policy::RoundRobin, &[1, 1, 1]);
        (0..50).for_each(|_| done(&mut engine, "0", Outcome::Failure, Duration::ZERO, at(0)));
        assert_eq!(share(&picks(&mut engine, 20), "0"), 0);

        let mut rng = StdRng::seed_from_u64(1);
        let later: Vec<_> =
            (0..9).filter_map(|_| engine.pick(at(30), b"", &mut rng)).map(|i| i.id.clone()).collect();
        assert!(share(&later, "0") > 0, "the ejection ends after 30 s");
    }

    #[test]
    fn lb_7_failures_of_an_earlier_incarnation_are_ignored() {
        let mut engine = engine(Policy::RoundRobin, &[1, 1]);
        let of = |incarnation: &str| {
            let mut instance = Instance::new("s", "h0:1").id("0");
            instance.incarnation = incarnation.to_owned();
            instance
        };
        let others = |first: Instance| [first, Instance::new("s", "h1:1").id("1")];
        engine.set(others(of("old")));
        let old = engine.pick(at(0), b"", &mut StdRng::seed_from_u64(1)).unwrap();
        assert_eq!(old.incarnation, "old");
        engine.set(others(of("new")));
        (0..5).for_each(|_| engine.done(&old, Outcome::Failure, Duration::ZERO, at(0)));
        let host = &engine.hosts[0];
        assert_eq!((host.failures, host.inflight, host.is_ejected(at(0))), (0, 0, false));
    }

    #[test]
    fn lb_7_an_instance_with_a_low_success_rate_is_ejected() {
        let mut engine = engine(Policy::RoundRobin, &[1; 10]);
        for id in 0..10 {
            for n in 0..100 {
                let failure = id == 3 && n % 2 == 0;
                let outcome = if failure { Outcome::Failure } else { Outcome::Success };
                done(&mut engine, &id.to_string(), outcome, Duration::ZERO, at(0));
            }
        }
        done(&mut engine, "0", Outcome::Success, Duration::ZERO, at(11));
        let mut rng = StdRng::seed_from_u64(1);
        let later: Vec<_> =
            (0..30).filter_map(|_| engine.pick(at(12), b"", &mut rng)).map(|i| i.id.clone()).collect();
        assert_eq!(share(&later, "3"), 0);
    }

    #[test]
    fn lb_8_health_is_ignored_if_fewer_than_half_of_the_instances_are_usable() {
        let mut engine = engine(Policy::RoundRobin, &[1; 4]);
        let with = |health: [Health; 4]| -> Vec<Instance> {
            health
                .iter()
                .enumerate()
                .map(|(n, health)| Instance::new("s", "h:1").id(format!("{n}")).health(*health))
                .collect()
        };
        engine.set(with([Health::Up, Health::Up, Health::Down, Health::Draining]));
        assert_eq!(picks(&mut engine, 4), ["0", "1", "0", "1"]);
        engine.set(with([Health::Up, Health::Down, Health::Down, Health::Draining]));
        let chosen = picks(&mut engine, 6);
        assert_eq!((share(&chosen, "1"), share(&chosen, "3")), (2, 0));
        engine.set(with([Health::Degraded, Health::Draining, Health::Draining, Health::Starting]));
        assert_eq!(picks(&mut engine, 2), ["0", "0"]);
    }

    #[test]
    fn lb_10_a_pick_fails_without_a_usable_instance() {
        assert!(picks(&mut engine(Policy::P2c, &[]), 1).is_empty());
        assert!(picks(&mut engine(Policy::RoundRobin, &[0]), 1).is_empty());
    }
}
