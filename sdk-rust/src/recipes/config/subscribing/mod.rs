//! Follows a configuration, and decides which release the application receives.
//!
//! A release passes through four stages: `read`, `decide`, `deliver` and `report`. `deliver` drives the other three, and
//! `builder` starts it.
//!
//! Only an accepted configuration is cached or reported, and never a decrypted item. A failure is stored before the
//! next reader restarts.

pub(crate) mod builder;
pub(crate) mod decide;
pub(crate) mod deliver;
pub(crate) mod events;
mod read;
mod report;
