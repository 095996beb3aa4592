//! Divides the agent's memory and open files among its parts, and each part among its tenants (decision 50).
//!
//! A silent connection never keeps a new one out.

mod connections;
mod processor;
mod queue;

use std::net::IpAddr;

use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};

pub use self::connections::{Account, Buffer, Capacity, Charge, ConnectionTable};
pub use self::processor::Processor;
pub use self::queue::{FairQueue, Permit};
pub use folkmoot_shares::Width;

/// Work on at most this many bytes of records takes no permit.
pub const LIGHT_BYTES: usize = 128 << 10;
/// Estimated memory of a string in a list or a map, without its text.
pub const STRING_BYTES: usize = 64;
/// Estimated memory of a running probe.
const PROBE_BYTES: usize = 64 << 10;
/// Estimated memory of a connection without a request, for each listener. HTTP adds its buffer for headers.
const DNS_CONNECTION_BYTES: usize = 8 << 10;
const HTTP_CONNECTION_BYTES: usize = 8 << 10;
const XDS_CONNECTION_BYTES: usize = 40 << 10;
/// Open files for the store, the data directory, lookups and the checks of service files.
const RESERVED_FILES: usize = 64;
const PROBES_MIN: usize = 8;

/// The holder of a share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Tenant {
    /// The clients with one token, by the start of its hash.
    Token(u32),
    /// The clients of one address that have sent no token.
    Address(IpAddr),
    /// The registrations of one [`family`] of services that have no other tenant.
    Service(String),
}

impl folkmoot_shares::Holder for Tenant {
    fn may_use_reserve(&self) -> bool {
        false
    }
}

/// Returns the name of a service up to its first number, which may be hexadecimal. An application that puts a counter,
/// a time or a UUID into its names thus gets one share for all of them.
pub fn family(service: &str) -> &str {
    match service.split_once(|letter: char| letter.is_ascii_digit()) {
        Some((start, _)) => start.trim_end_matches(|letter: char| letter.is_ascii_hexdigit()),
        None => service,
    }
}

/// The limits of all parts. No part can take memory or files from another.
#[derive(Clone, Copy)]
pub struct Budget {
    pub dns: Capacity,
    pub http: Capacity,
    pub xds: Capacity,
    /// The records of one namespace. They take about three times as much while the view is read again.
    pub view_bytes: usize,
    /// The keys below `--kv-prefix`.
    pub keys_bytes: usize,
    /// The definitions of local instances. With their records and tasks, they take up to eight times as much.
    pub definition_bytes: usize,
    /// The running probes of checks from the HTTP API.
    pub probes: usize,
}

impl Budget {
    /// Gives each part a fixed fraction of the memory, and of the process's limit of open files.
    pub fn new(memory_bytes: usize, namespaces: usize, header_bytes: usize) -> Self {
        let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
        let files = files.unwrap_or(usize::MAX);

        let listener = |bytes: usize, connection_bytes: usize, files: usize| {
            // A quarter remains for requests and responses.
            let bytes_for_connections = bytes / 4 * 3;
            let connections = files.min(bytes_for_connections / connection_bytes);
            Capacity { connections, bytes, connection_bytes }
        };

        let probe_files = (files / 8).saturating_sub(RESERVED_FILES).max(PROBES_MIN);
        let probe_bytes = memory_bytes / 16;
        let probes = probe_files.min(probe_bytes / PROBE_BYTES);

        Self {
            dns: listener(memory_bytes / 64, DNS_CONNECTION_BYTES, files / 8),
            http: listener(memory_bytes / 16 * 3, HTTP_CONNECTION_BYTES + header_bytes, files / 2),
            xds: listener(memory_bytes / 8, XDS_CONNECTION_BYTES, files / 4),
            view_bytes: memory_bytes / 16 / namespaces,
            keys_bytes: memory_bytes / 32,
            definition_bytes: memory_bytes / 64,
            probes,
        }
    }
}
