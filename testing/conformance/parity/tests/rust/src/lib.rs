//! A crate whose public names the tests read.

mod client;
#[doc(hidden)]
pub mod internal;
pub mod kinds;
mod watch;

pub use client::Client;

pub fn free() {}

#[doc(hidden)]
pub use client::Client as Inner;

pub(crate) fn hidden() {}

#[cfg(test)]
mod tests;
