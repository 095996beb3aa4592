//! Output for operators: the log, its lines about slow requests, and metrics.

pub mod log;
mod log_file;
pub mod metrics;
pub mod slow;

pub use log_file::RotatedFile;
mod throttle;

pub use throttle::LogThrottle;
