//! Watch streams, and the thread that owns the hub.
//!
//! The core thread publishes applied events to the hub. The hub matches them with watchers and puts frames into the
//! stream's frame queue. A task on each runtime wakes that runtime's streams, so an event for ten thousand streams
//! costs one cross-thread wake-up per runtime instead of one per stream. `api` encodes the frames.

mod frame_queue;
mod hub_thread;
mod stream;

pub use frame_queue::WakeQueue;
pub use hub_thread::{HubHandle, HubThread, hub_thread};
pub use stream::WatchStream;
