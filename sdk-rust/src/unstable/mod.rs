//! What Folkmoot's own tools and language bindings need from inside this crate. It may change in any release.
//!
//! The feature `unstable` enables this module, and adds some methods to the stable types.

mod change_wait;

pub use self::change_wait::changed;
pub use crate::backoff::Backoff;
pub use crate::environment::{default_instance_id, host};
pub use crate::history::{ChangeCursor, ChangesPage, DeletionsPage, KeyChange, MemberEvent, RevisionMeta};
pub use crate::kv::options::{GetOptions, PutOptions};
pub use crate::missing::{Position, Sightings};
pub use crate::outage::{Acceptance, RetryLog, is_outage};
pub use crate::pages::{Pages, is_too_large};
pub use crate::recipes::catalog::CATALOG_PREFIX;
pub use crate::recipes::claim::{Claim, ClaimInfo, ClaimKind};
pub use crate::recipes::claim_loop::Claims;
pub use crate::recipes::lead::{Candidate, LeaderRun};
pub use crate::recipes::shared_lock::LockMode;
pub use crate::recipes::wait_queue::{WITHDRAWAL_MAX, WaiterOptions as MutexOptions};
pub use crate::session::SessionOptions;
pub use crate::trace::{start_with_parent, with_parent};
pub use crate::transport::endpoint::{dial, dial_socket};
pub use crate::transport::password::PasswordSource;
pub use crate::transport::read_limit::{is_over_limit, limit_reads};
pub use crate::transport::{ANONYMOUS, Socket, SocketSource, TOKEN_LOGIN};
pub use crate::unique::number as unique_number;
pub use crate::view::{PrefixView, ViewEvent};
pub use crate::watch::WatchOptions;

/// The options of configurations as records, and the results of an operator's calls.
#[cfg(feature = "config")]
pub mod config {
    pub use folkmoot_formats::item::{Reading, parse_as_written};
    pub use folkmoot_formats::marks::Marked;
    pub use folkmoot_formats::scalars::{OCTAL_ADVICE, is_ambiguous_octal};

    pub use crate::recipes::config::models::outline::SettingKind;
    pub use crate::recipes::config::paths::DOCUMENT_SUFFIXES;
    pub use crate::recipes::config::publishing::advice::ModelCheck;
    pub use crate::recipes::config::publishing::copy::{CopyOptions, CopyPlan};
    pub use crate::recipes::config::publishing::publish::PublishOptions;
    pub use crate::recipes::config::releases::in_use::Staged;
    pub use crate::recipes::config::releases::readers::ReaderCounts;
    pub use crate::recipes::config::releases::settings::{RunningValue, Setting, Settings};
    pub use crate::recipes::config::secrets::cipher::generate_key;
    pub use crate::recipes::config::secrets::encryption::check_round_trip;
    pub use crate::recipes::config::secrets::promotion::CopiedSecrets;
    pub use crate::recipes::config::subscribing::builder::ConfigOptions;
    pub use crate::recipes::config::subscribing::decide::model::Refusal;
}

/// Which service owns a job, an election or a configuration.
pub mod declarations {
    pub use crate::recipes::declarations::*;
}

/// The meaning of single keys of recipes.
pub mod decode {
    pub use crate::recipes::decode::*;
}

/// The names and key prefixes of environments.
pub mod environments {
    pub use crate::environments::*;
}

/// The keys and records of jobs.
pub mod jobs {
    pub use crate::recipes::job::record::{JobKeys, RUNS_KEPT, Record};
    pub use crate::recipes::job::status::JobStatus;
    pub use crate::recipes::schedule::Schedule;
}

/// The keys and records of queues.
pub mod queues {
    pub use crate::recipes::message_queue::layout::{Attempts, Folder, QueueKeys, new_id};
}

/// The keys and records of the registry, and the registration of other programs.
pub mod registry {
    pub use crate::recipes::registry::group::{
        RegistrationGroup, encode_reported, operator_health, reported_health,
    };
    pub use crate::recipes::registry::host_maintenance::{HostMaintenance, MaintenanceRequest};
    pub use crate::recipes::registry::layout::{Layout, read};
    pub use crate::recipes::registry::reason::REASON_INTERVAL;
    pub use crate::recipes::registry::record::Record;
    pub use crate::recipes::registry::registration::{RegisterOptions, WeakRegistration};
    pub use crate::recipes::registry::service_view::ServiceView;
    pub use crate::recipes::registry::summary::{HealthCounts, ServiceSummary};
    pub use crate::recipes::registry::variables::LifecycleVariables;
    pub use crate::recipes::registry::worker::Worker;
    pub use crate::transport::options::KEEP_EXPIRED_MAX;

    /// The rules that the adapters of all HTTP clients share.
    pub mod http_call {
        pub use crate::recipes::registry::http_call::*;
    }

    /// Names of services that differ only in their spelling.
    pub mod spellings {
        pub use crate::recipes::registry::spellings::*;
    }
}

/// The state of a whole recipe, from one read.
pub mod state {
    pub use crate::recipes::state::*;
}
