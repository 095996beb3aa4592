//! The threads around the core, and the [`NodeHandle`] through which the API calls them.
//!
//! One thread owns the core's [`folkmoot_core::node::Node`], a second writes the WAL, and a third writes to the storage
//! engine. The core makes every decision. The threads only execute its outputs and feed the results back as inputs.
//!
//! Nothing here blocks the core thread or drops an event.

mod admission;
mod backlog;
mod certificates;
mod clock;
mod core_thread;
mod damage;
mod events;
mod gc_throttle;
mod handle;
mod inbox;
pub mod peer;
mod published;
mod read_batcher;
mod reply_queue;
pub mod saved_peers;
mod set_aside;
mod snapshot_maker;
mod start_error;
mod storage_thread;
mod tasks;
mod threads;
mod timeout;
mod wal_thread;
pub mod watch;
mod work;

pub use admission::{LeaseLimit, Space};
pub use certificates::{Certificates, acceptor_for};
pub use clock::wall_ms;
pub use core_thread::CoreThread;
pub use damage::{Damage, DamageTracker, Repairs, Unreadable, refuse_recorded_damage};
pub use handle::{BackupRequest, NodeHandle};
pub use inbox::Inbox;
pub use published::{Outage, Published};
pub use reply_queue::ReplyQueue;
pub use start_error::StartError;
pub use storage_thread::{StorageContext, StorageHandle, StorageThread, storage_thread};
pub use tasks::{FatalHandler, spawn_thread};
pub use threads::{OpenedStore, StartedMember, Threads, start_member};
pub use wal_thread::{WalJob, run as run_wal};
pub use work::Work;
