//! The operations that a scenario can request, as they are read from JSON.

use serde::Deserialize;

/// Default timeout of an operation that waits, in seconds.
pub const WITHIN_DEFAULT: f64 = 20.0;

/// Direction in which data is held back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Both directions.
    #[default]
    Both,
    /// From the client to the store.
    ToStore,
    /// From the store to the client.
    FromStore,
}

/// Selects a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Selector {
    /// The leader.
    Leader,
    /// The first member that is not the leader.
    Follower,
    /// The member with this number, counted from 0.
    #[serde(untagged)]
    Number(usize),
}

/// A fault that [`Op::Chaos`] can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// Resets all connections.
    DropStreams,
    /// Delays all data by 30 ms for a moment, in each direction.
    Delay,
    /// Holds back all data of one client for a moment.
    Partition,
    /// Moves leadership to another member.
    MoveLeader,
    /// A member is killed and started again.
    Restart,
}

fn within_default() -> f64 {
    WITHIN_DEFAULT
}

fn yes() -> bool {
    true
}

/// An operation on a world, with its arguments.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Op {
    /// Adds a client and opens its links to the members.
    Client { name: String },
    /// Resets the connections of one client, or of all.
    DropStreams {
        #[serde(default)]
        client: Option<String>,
    },
    /// Holds back data between a client and the store.
    Partition {
        client: String,
        #[serde(default)]
        ways: Direction,
        #[serde(default)]
        member: Option<Selector>,
    },
    /// Delivers the client's next request that contains this text, and discards the responses on that connection.
    Mute { client: String, after: String },
    /// Waits until a request has triggered `Mute`.
    Muted { client: String },
    /// Resets the connections of a client and refuses new ones.
    Refuse {
        client: String,
        #[serde(default)]
        member: Option<Selector>,
    },
    /// Delays all data of a client, in each direction.
    Delay { client: String, ms: u64 },
    /// Removes the faults of one client, or of all.
    Heal {
        #[serde(default)]
        client: Option<String>,
    },
    /// Waits until a client has at least this number of connections.
    Connected {
        client: String,
        at_least: usize,
        #[serde(default = "within_default")]
        within: f64,
    },
    /// Pauses one member, or all.
    Pause {
        #[serde(default)]
        member: Option<Selector>,
    },
    /// Resumes one member, or all.
    Resume {
        #[serde(default)]
        member: Option<Selector>,
    },
    /// Stops a member, either by an orderly shutdown or as in a crash.
    Stop {
        member: Selector,
        #[serde(default)]
        leave: bool,
    },
    /// Starts a stopped member.
    Start { member: usize },
    /// Kills a member and starts it again.
    Restart { member: Selector },
    /// Prepares an additional member and returns its peer URL. After a client has added the member to the cluster,
    /// start it with `Start`. All other operations ignore this member.
    Prepare {},
    /// Returns the leader.
    Leader {},
    /// Moves leadership to another member.
    MoveLeader {},
    /// Replaces the store by an empty one that belongs to a new cluster. The clients' endpoints stay the same.
    Replace {},
    /// Copies the data of all members.
    BackUp {},
    /// Restores the copied data.
    Restore {},
    /// Compacts the whole history.
    Compact {},
    /// Revokes the leases of all keys with this prefix.
    Expire { prefix: String },
    /// Returns all keys with this prefix.
    Keys { prefix: String },
    /// Puts a key without using the client under test.
    Put { key: String, value: String },
    /// Deletes a key or a prefix without using the client under test.
    Delete {
        #[serde(default)]
        key: Option<String>,
        #[serde(default)]
        prefix: Option<String>,
    },
    /// Waits until exactly `count` keys have this prefix and one of them holds `value`. Either condition can be
    /// omitted.
    WaitUntil {
        prefix: String,
        #[serde(default)]
        count: Option<usize>,
        #[serde(default)]
        value: Option<String>,
        #[serde(default = "within_default")]
        within: f64,
    },
    /// Waits until exactly `count` leases exist.
    Leases {
        count: usize,
        #[serde(default = "within_default")]
        within: f64,
    },
    /// Waits until `seconds` have passed on the store's clock, by granting a lease with that TTL and letting it expire.
    Hourglass { seconds: i64 },
    /// Enables authentication.
    EnableAuth { password: String },
    /// Makes the tokens of all clients invalid.
    EndLogins {},
    /// Injects faults one after the other, chosen at random from this seed.
    Chaos { seed: u64, times: u32, faults: Vec<Fault> },
    /// Waits until no client has an open connection and, if `leases` is set, no lease is left.
    Leaks {
        #[serde(default = "within_default")]
        within: f64,
        #[serde(default = "yes")]
        leases: bool,
    },
}
