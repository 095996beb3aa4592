//! Profiles for the differential test. A profile selects the kind of request scripts and the transport (gRPC or JSON).

use crate::generator;
use crate::request::{Request, StreamIndex};

/// A profile of the comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Profile {
    /// Keys, transactions, watches, leases, locks and elections.
    #[default]
    Keys,
    /// The same calls by users with different roles, and changes of users, roles and permissions.
    Auth,
    /// Scripts of both other profiles, as JSON through the HTTP gateway.
    Gateway,
}

impl Profile {
    /// Generates a script of about `steps` requests from a seed.
    pub fn script(self, seed: u64, steps: usize) -> Vec<Request> {
        match self {
            Profile::Keys => generator::script(seed, steps),
            Profile::Auth => generator::script_of_users(seed, steps),
            Profile::Gateway if seed.is_multiple_of(2) => for_gateway(generator::script(seed, steps)),
            Profile::Gateway => for_gateway(generator::script_of_users(seed, steps)),
        }
    }

    /// Returns whether scripts may leave users and roles behind.
    pub fn has_users(self) -> bool {
        self != Profile::Keys
    }

    /// Returns whether the requests go through the JSON gateway.
    pub fn uses_gateway(self) -> bool {
        self == Profile::Gateway
    }

    /// Returns further flags for both servers.
    pub fn flags(self) -> Vec<String> {
        // The lowest bcrypt cost, because the scripts log in often.
        if self.has_users() { vec!["--bcrypt-cost=4".into()] } else { Vec::new() }
    }
}

/// Removes the calls that the gateway does not offer, and gives each watcher its own stream: the gateway reads all
/// requests of a stream before it responds.
fn for_gateway(script: Vec<Request>) -> Vec<Request> {
    let mut streams: StreamIndex = 0;
    let mut convert = |request| match request {
        Request::RangeStream(_) | Request::Cancel { .. } | Request::Progress { .. } => None,
        Request::Watch { create, .. } => {
            streams += 1;
            Some(Request::Watch { stream: streams, create })
        }
        request => Some(request),
    };
    script.into_iter().filter_map(&mut convert).collect()
}
