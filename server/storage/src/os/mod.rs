//! System interfaces that only Linux has, and their fallbacks for other Unix systems such as macOS.
//!
//! The other modules of this crate use only interfaces that Linux and macOS share.

#[cfg(not(target_os = "linux"))]
mod fallback;
#[cfg(target_os = "linux")]
mod linux;

#[cfg(not(target_os = "linux"))]
pub use fallback::*;
#[cfg(target_os = "linux")]
pub use linux::*;
