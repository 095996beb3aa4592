//! Models of a member's storage: the engine's rows and the log's sectors.
//!
//! Both track which writes are durable, so that a simulated crash can discard writes that are not.

mod engine;
mod log;
mod sectors;

pub use engine::{Rows, SimEngine};
pub use log::LogWriter;
pub use sectors::SimDisk;
