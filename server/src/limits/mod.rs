//! Long-running work on behalf of clients, and its limits.
//!
//! Each connection has a [`Client`]: a few permits for long-running calls, and a limit on the bytes of responses that
//! the client has not read. A call takes a permit when it first runs background work, and releases the permit once its
//! response is sent or its client is gone. So no single connection can exhaust a runtime's threads or memory.
//!
//! Many connections together can still exhaust memory, so the [`ConnectionTable`] tracks each connection's [`Usage`]
//! and closes the heaviest ones when the process exceeds its memory limit.

mod background;
mod client;
mod connections;
mod copies;
mod copy_writer;
mod usage;
mod write_queue;

pub use background::{DropInBackground, WorkLength, in_background, read_in_background};
pub use client::{
    CallPermit, Client, OngoingCall, acquire_permit, call, call_of_stream, charge_call, current_request,
    current_usage, despite_cancellation, held_until_sent, part_until_sent, record_stages, remember_request,
    step_of_stream, unread_bytes,
};
pub use connections::{Admitted, ConnectionTable, WatchPermit};
pub use copies::{Copies, CopyPermit, StoreCopy};
pub use copy_writer::CopyWriter;
pub use usage::{Charge, OpenCall, Usage};
pub use write_queue::{WriteCounts, WritePermit, WriteQueue};
