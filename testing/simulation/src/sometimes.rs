//! Coverage points, called situations, that a batch of seeds must hit at least occasionally. If the simulator never
//! reaches a situation, finding no bug there proves nothing.

use std::collections::BTreeMap;

use crate::plan::Profile;

macro_rules! situations {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        /// A situation that a run may hit.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[allow(missing_docs)]
        pub enum Situation { $($name,)* }

        impl Situation {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the text that reports show.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

situations! {
    LeaderElected = "a leader was elected";
    LeaderChanged = "a second leader was elected";
    TwoLeaders = "two members considered themselves leader, in different terms";
    LeaderCrashedWithWaiters = "a leader crashed with unanswered writes";
    CrashMidOutputs = "a member crashed in the middle of a drain's outputs";
    CrashBeforeSync = "a member crashed between a log write and its sync";
    SectorsLost = "a power cut lost unsynced sectors";
    TornTail = "a torn write at the end of a log was repaired";
    TailRewritten = "log frames that were not proven durable were rewritten";
    EntriesReplaced = "a follower's uncommitted entries were replaced";
    EngineRolledBack = "a crash lost unflushed engine batches";
    ReplayedAfterCrash = "entries were applied again after a crash";
    LogRotated = "a log started a new segment";
    LogPurged = "a segment of the log was purged";
    AllDown = "all members were down at once";
    EndNoticed = "a member noticed that the process of another had ended";
    FailedOver = "a killed leader was replaced without an election timeout";
    FalseEvidence = "a member got evidence that a running leader was down";
    MinorityUp = "no majority of the members was up";
    Paused = "a member was paused";
    LeaderPaused = "a leader was paused";
    PausedLongerThanElection = "a member was paused for longer than an election timeout";
    ClockJumped = "a clock jumped";
    PartitionedLeader = "a leader was cut off from a majority";
    OneWayCut = "a link was cut in one direction";
    HeldDelivered = "messages arrived late after a cut";
    Duplicated = "a message arrived twice";
    GarbageRefused = "random bytes were delivered as peer messages";
    SyncStuck = "a sync hung";
    SyncFailed = "a sync failed and the member stopped";
    WriteFailed = "a log write failed and the member stopped";
    DiskFull = "a disk was full and the member stopped";
    EngineFull = "the engine found the disk full and the member stopped";
    EngineFailed = "a write to the engine failed and the member stopped";
    ThreeFaults = "three kinds of fault overlapped";
    ReadByFollower = "a follower served a linearizable read";
    ReadSerializable = "a serializable read was served";
    ReadStale = "a serializable read returned stale data";
    ReadAtPast = "a read at an older revision was served";
    ReadCompacted = "a read at a compacted revision was rejected";
    ReadWhileNoLeader = "a linearizable read arrived at a member without a leader";
    CasWon = "a compare-and-swap succeeded";
    CasLost = "a compare-and-swap failed";
    CreateWon = "a create-if-absent succeeded";
    CreateLost = "a create-if-absent failed";
    MultiPut = "a transaction changed several keys";
    EmptyDelete = "a delete matched no key";
    Compacted = "history was compacted";
    CompactRefused = "a compaction was rejected";
    GarbageCollected = "superseded rows were removed";
    CrashDuringGarbage = "a member crashed while rows were being removed";
    UnknownApplied = "a write with unknown outcome took effect";
    UnknownLost = "a write with unknown outcome had no effect";
    TimedOut = "a call timed out";
    ConnectionRefused = "a connection was refused because the member was down";
    LeaseGranted = "a lease was granted";
    LeaseRenewed = "a lease was renewed";
    LeaseRenewedByFollower = "a lease was renewed through a follower";
    LeaseExpired = "a lease with keys expired";
    LeaseExpiredAfterLeaderChange = "a lease expired under another leader than the one that granted it";
    LeaseRevoked = "a lease was revoked by its client";
    LeaseGone = "a keepalive was sent for an expired lease";
    LeaseGrantedAgain = "the id of a bound lease was granted again";
    BoundLeaseEnded = "the bound lease of a dead client ended in time";
    BoundLeaseEndedAfterElection = "a new leader ended the bound lease of a dead client in time";
    BoundLeaseSaved = "a live client kept its bound lease after a close";
    BoundLeaseSavedInElection = "a live client kept its bound lease after a close and an election";
    BoundLeaseDenied = "a bound lease stayed because its dead client may not delete a key";
    CloseDuringPause = "a bound connection closed while its member was paused";
    ManyCloses = "a bound lease stayed because many connections closed together";
    LockTaken = "a lock was acquired";
    LockWaited = "a lock was acquired after waiting in the queue";
    SemaphoreShared = "a semaphore admitted a client behind another";
    ReadLockShared = "a read lock admitted a client behind another";
    LockLost = "a lock holder noticed that its lease may have expired";
    FenceRefused = "a protected resource rejected an old fencing token";
    WatchFromPast = "a watch from a past revision caught up";
    WatchFuture = "a watch from a future revision was created";
    WatchResumed = "a watch was resumed";
    WatchLagged = "a watcher lagged and caught up";
    WatchCompacted = "a watch was cancelled by compaction";
    WatchPrevKv = "a watch delivered a previous value";
    WatchProgress = "a watch got a progress notification";
    WatchSlowReader = "a watch client stopped reading for a while";
    SnapshotMade = "a snapshot was made";
    SnapshotInstalled = "a snapshot was installed";
    SnapshotInstalledWhileLagging = "a snapshot was installed while a watcher lagged";
    SnapshotInterrupted = "a crash interrupted a snapshot";
    SnapshotSuperseded = "a snapshot was sent while an earlier one was in transfer to the same member";
    SnapshotDamaged = "a damaged snapshot was rejected";
    SnapshotNoSpace = "a snapshot did not fit on the receiver's disk";
    SnapshotDiscarded = "a received snapshot was not needed";
    MemberAdded = "a member was added";
    MemberPromoted = "a learner was promoted";
    MemberRemoved = "a member was removed";
    LeaderRemoved = "the removal of the leader was requested";
    RemovalChecked = "a leader appended the removal of a member to its log";
    MemberUpdated = "a member's peer URLs were changed";
    MemberChangeRefused = "a membership change was rejected";
    MemberChangeDuringCut = "the membership changed while the network was cut";
    MemberReplaced = "a member with a lost disk was replaced";
    LostLogRefused = "a member with a wiped disk was refused under its old id";
    LeaderMoved = "leadership was transferred on request";
    SteppedDown = "a leader stepped down before it stopped";
    RollingRestart = "members were restarted one after the other";
    AlarmRaised = "an alarm was raised";
    BitFlipped = "a bit of a file flipped";
    StateSpoiled = "a member's state was corrupted";
    SpoiledNoticed = "a member detected its corrupt state";
    SpoiledRepaired = "a corrupt state was replaced";
    MajorityAloneServed = "a majority committed writes while another voter was down";
    DisputeSettled = "an operator ended a dispute about which state is corrupt";
    DamageRefused = "a member refused to start with damaged files";
    StalledLeaderHandedOver = "a leader with a stalled disk transferred leadership";
    NewcomerJoined = "a member without data joined under a new id by itself";
    NewcomerCrashed = "a member without data crashed before it had a data directory";
    MajorityDetached = "a majority started without its volumes";
    RepeatAnswered = "a write got its result from the log after an attempt without an answer";
    RepeatUnknown = "a member could not tell whether a repeated write was applied";
    AttemptArrivedLate = "an attempt of a write arrived after its client had given it up";
    UserPermitted = "a request of a user with restricted permissions succeeded";
    UserDenied = "a request without permission was rejected";
    LoginOutdated = "a login from before a change of its user was rejected";
}

/// Number of [`Profile::Default`] seeds that is enough to hit every situation many times, except the rare ones.
const SEEDS_THAT_MEET_ALL: u64 = 200;
/// Situations that occur only under [`Profile::Users`].
const ABOUT_USERS: [Situation; 3] =
    [Situation::UserPermitted, Situation::UserDenied, Situation::LoginOutdated];
/// Situations that occur only under [`Profile::Repeats`].
const ABOUT_REPEATS: [Situation; 3] =
    [Situation::RepeatAnswered, Situation::RepeatUnknown, Situation::AttemptArrivedLate];
/// Situations that occur only under [`Profile::Auto`].
const ABOUT_PODS: [Situation; 3] =
    [Situation::NewcomerJoined, Situation::NewcomerCrashed, Situation::MajorityDetached];
/// Situations that occur only under [`Profile::Locks`], in almost every seed.
const ABOUT_SHARING: [Situation; 2] = [Situation::SemaphoreShared, Situation::ReadLockShared];
/// Situations that almost every seed of [`Profile::Failover`] hits.
const ABOUT_FAILOVER: [Situation; 2] = [Situation::FailedOver, Situation::FalseEvidence];
/// Situations that occur only under [`Profile::Bound`], and often there.
const ABOUT_BINDING: [Situation; 7] = [
    Situation::LeaseGrantedAgain,
    Situation::BoundLeaseEnded,
    Situation::BoundLeaseSaved,
    Situation::BoundLeaseSavedInElection,
    Situation::BoundLeaseDenied,
    Situation::CloseDuringPause,
    Situation::ManyCloses,
];
/// Number of [`Profile::Bound`] seeds that is enough to hit each situation in `ABOUT_BINDING` many times.
const SEEDS_THAT_BIND: u64 = 50;
/// Number of [`Profile::Repeats`] seeds that is enough to hit each situation in `ABOUT_REPEATS` many times.
const SEEDS_THAT_REPEAT: u64 = 10;
/// Number of [`Profile::Failover`] seeds that is enough to hit each situation in `ABOUT_FAILOVER` many times.
const SEEDS_THAT_FAIL_OVER: u64 = 10;
/// Number of [`Profile::Locks`] seeds that is enough to hit each situation in `ABOUT_SHARING` many times.
const SEEDS_THAT_SHARE: u64 = 10;
/// Number of [`Profile::Auto`] seeds that is enough to hit each situation in `ABOUT_PODS` many times.
const SEEDS_THAT_REPLACE: u64 = 40;
/// Number of [`Profile::Users`] seeds that is enough to hit each situation in `ABOUT_USERS` many times.
const SEEDS_THAT_DENY: u64 = 10;
/// Number of [`Profile::Operators`] seeds that is enough to produce many member removals.
const OPERATORS_THAT_REMOVE: u64 = 10;

impl Situation {
    /// Whether 200 seeds of [`Profile::Default`] may miss it.
    fn is_rare(self) -> bool {
        matches!(self, Self::SnapshotSuperseded | Self::SnapshotNoSpace | Self::RemovalChecked)
            || self == Self::BoundLeaseEndedAfterElection
            || ABOUT_USERS.contains(&self)
            || ABOUT_REPEATS.contains(&self)
            || ABOUT_PODS.contains(&self)
            || ABOUT_FAILOVER.contains(&self)
            || ABOUT_SHARING.contains(&self)
            || ABOUT_BINDING.contains(&self)
    }
}

/// Hit counts by situation.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct Sometimes(BTreeMap<Situation, u64>);

impl Sometimes {
    /// Records a hit of `situation`.
    pub fn met(&mut self, situation: Situation) {
        *self.0.entry(situation).or_default() += 1;
    }

    /// Returns how often `situation` was hit.
    pub fn count(&self, situation: Situation) -> u64 {
        self.0.get(&situation).copied().unwrap_or(0)
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (situation, count) in &other.0 {
            *self.0.entry(*situation).or_default() += count;
        }
    }

    /// Returns the situations that were never hit although a batch of this size and profile should hit them.
    pub fn missed(&self, profile: Profile, seeds: u64) -> impl Iterator<Item = Situation> + '_ {
        self.never().filter(move |situation| match profile {
            Profile::Default => seeds >= SEEDS_THAT_MEET_ALL && !situation.is_rare(),
            Profile::Users => seeds >= SEEDS_THAT_DENY && ABOUT_USERS.contains(situation),
            Profile::Repeats => seeds >= SEEDS_THAT_REPEAT && ABOUT_REPEATS.contains(situation),
            Profile::Auto => seeds >= SEEDS_THAT_REPLACE && ABOUT_PODS.contains(situation),
            Profile::Locks => seeds >= SEEDS_THAT_SHARE && ABOUT_SHARING.contains(situation),
            Profile::Failover => seeds >= SEEDS_THAT_FAIL_OVER && ABOUT_FAILOVER.contains(situation),
            Profile::Bound => seeds >= SEEDS_THAT_BIND && ABOUT_BINDING.contains(situation),
            Profile::Operators => seeds >= OPERATORS_THAT_REMOVE && *situation == Situation::RemovalChecked,
            _ => false,
        })
    }

    /// Returns the situations that were never hit.
    pub fn never(&self) -> impl Iterator<Item = Situation> + '_ {
        Situation::ALL.iter().copied().filter(|situation| self.count(*situation) == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_situation_is_reported_missed_only_after_enough_seeds() {
        let mut sometimes = Sometimes::default();
        let never = [Situation::DiskFull, Situation::SnapshotNoSpace];
        Situation::ALL.iter().filter(|one| !never.contains(one)).for_each(|one| sometimes.met(*one));
        let missed = |profile, seeds| sometimes.missed(profile, seeds).collect::<Vec<_>>();
        assert_eq!(missed(Profile::Default, 200), [Situation::DiskFull], "SnapshotNoRoom is rare");
        assert_eq!(missed(Profile::Default, 199), []);
        assert_eq!(missed(Profile::Small, 200), []);
        assert_eq!(missed(Profile::Operators, 200), []);
        assert_eq!(
            Sometimes::default().missed(Profile::Operators, 10).collect::<Vec<_>>(),
            [Situation::RemovalChecked]
        );
    }
}
