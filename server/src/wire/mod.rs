//! Observability: logging, slow-request reports and metrics.

mod describe;
pub mod log;
mod log_file;
pub mod metrics;
pub mod profiles;
pub mod request;
pub mod stages;
pub mod traces;

pub use log_file::RotatedFile;
mod throttle;

pub use throttle::LogThrottle;
