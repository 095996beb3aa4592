//! Results of calls, items of streams and arguments of callbacks.

use std::sync::Arc;

use folkmoot_bridge::{self as bridge, BridgeError, Bytes};

use crate::config::{Candidate, ConfigEventRecord, ConfigItems, NativeConfigReader};
use crate::error::Failure;
use crate::recipes::NativeView;
use crate::registry::{NativeBalancer, NativeRegistration, Probe};
use crate::session::{NativeHeld, NativeSession};
use crate::stream::NativeStream;

/// Declares `Reply`, with one variant and one conversion for each record and for each object.
macro_rules! replies {
    (records { $($variant:ident: $record:ty,)* } objects { $($kind:ident: $object:ty = $($handle:ident)|+,)* }) => {
        /// The result of a call, an item of a stream, or the argument of a callback.
        #[derive(uniffi::Enum)]
        pub enum Reply {
            /// The call has no result, or found nothing.
            Done,
            Failed { value: Failure },
            /// The reason why a session, lock or leadership was lost.
            Lost { value: Failure },
            Log { text: String, is_warning: bool },
            CheckHealth { value: Arc<Probe> },
            CheckConfig { value: Arc<Candidate> },
            Items { value: ConfigItems },
            ConfigChanged { value: ConfigEventRecord },
            $($variant { value: $record },)*
            $($kind { value: Arc<$object> },)*
        }

        $(impl From<$record> for Reply {
            fn from(value: $record) -> Self {
                Self::$variant { value }
            }
        })*

        $($(impl From<bridge::$handle> for Reply {
            fn from(handle: bridge::$handle) -> Self {
                Self::$kind { value: Arc::new(handle.into()) }
            }
        })+)*
    };
}

replies! {
    records {
        Flag: bool,
        Revision: i64,
        Binary: Bytes,
        Names: Vec<String>,
        Got: bridge::GetResponse,
        Stored: bridge::PutResponse,
        Deleted: bridge::DeleteResponse,
        Committed: bridge::TxnResponse,
        Compacted: bridge::Header,
        Batch: bridge::WatchBatch,
        Granted: bridge::Lease,
        TimeToLive: bridge::LeaseTtl,
        Leases: Vec<i64>,
        StateChanged: bridge::SessionState,
        Contenders: Vec<bridge::Contender>,
        CurrentLeader: bridge::Leader,
        LeaderChanged: bridge::LeaderEvent,
        Instances: Vec<bridge::Instance>,
        ServiceChanged: bridge::ServiceEvent,
        RegistrationChanged: bridge::RegistrationEvent,
        NewMember: bridge::Member,
        Members: Vec<bridge::Member>,
        Status: bridge::MemberStatus,
        Alarms: Vec<bridge::Alarm>,
        Hashed: bridge::HashKv,
        Permissions: Vec<bridge::Permission>,
        Text: String,
        Released: bridge::Release,
        Releases: Vec<bridge::Release>,
        ItemChanges: Vec<bridge::ItemChange>,
        Readers: Vec<bridge::ReaderStatus>,
        Versions: Vec<bridge::KeyVersion>,
        Locks: Vec<bridge::LockStatus>,
        Measured: bridge::Activity,
        LastRun: bridge::JobRun,
    }
    objects {
        Session: NativeSession = Session,
        Held: NativeHeld = Held,
        Stream: NativeStream = WatchStream | LeaderStream | ServiceStream | SnapshotStream,
        Registration: NativeRegistration = Registration,
        Balancer: NativeBalancer = Balancer,
        ConfigReader: NativeConfigReader = ConfigReader,
        View: NativeView = View,
    }
}

impl Reply {
    /// Passes the ownership of a guard to the SDK, which must deliver it or call [`discard_reply`].
    pub(crate) fn hand_over(&self) {
        match self {
            Self::Held { value } => value.0.hand_over(),
            Self::Registration { value } => value.0.hand_over(),
            _ => {}
        }
    }

    pub(crate) fn failed(error: BridgeError) -> Self {
        Self::Failed { value: error.into() }
    }
}

impl From<()> for Reply {
    fn from((): ()) -> Self {
        Self::Done
    }
}

impl<T: Into<Reply>> From<Option<T>> for Reply {
    fn from(found: Option<T>) -> Self {
        found.map_or(Self::Done, Into::into)
    }
}

/// Converts an error that a call returns as its success value: the reason why a session, lock or leadership was lost.
impl From<BridgeError> for Reply {
    fn from(reason: BridgeError) -> Self {
        Self::Lost { value: reason.into() }
    }
}

/// Releases the object in the reply of a cancelled call, without waiting for the garbage collector.
#[uniffi::export]
pub fn discard_reply(reply: Reply) {
    // No caller waits for this id.
    const UNUSED: i64 = -1;
    match reply {
        Reply::Session { value } => value.revoke(UNUSED),
        Reply::Held { value } => value.release(UNUSED),
        Reply::Registration { value } => value.deregister(UNUSED),
        Reply::Stream { value } => value.stop(),
        Reply::Balancer { value } => value.stop(),
        Reply::ConfigReader { value } => value.stop(),
        Reply::View { value } => value.stop(),
        Reply::CheckHealth { value } => {
            value.answer(bridge::Health::Down, "check could not be started".into())
        }
        _ => {}
    }
}
