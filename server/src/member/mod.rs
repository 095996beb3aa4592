//! The threads around the core, and the [`NodeHandle`] through which the API calls them.
//!
//! One thread owns the core's [`folkmoot_core::node::Node`], a second writes the WAL, and a third writes to the storage
//! engine. The core makes every decision. The threads only execute its outputs and feed the results back as inputs.

mod backlog;
pub(crate) mod clock;
mod core_request;
mod core_thread;
mod handle;
mod inbox;
mod published;
mod read_batcher;
mod reply_queue;
mod snapshot_maker;
mod storage_thread;
mod timeout;
mod wal_thread;

pub use core_thread::CoreThread;
pub use handle::{CallError, LeaseInfo, NodeHandle, Shared};
pub use inbox::Inbox;
pub use published::Published;
pub use reply_queue::ReplyQueue;
pub use storage_thread::{StorageContext, StorageHandle, StorageThread, storage_thread};
pub use wal_thread::{WalJob, run as run_wal};
