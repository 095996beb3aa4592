//! Injects faults into clusters of real processes under load, and checks the histories of the clients.
//!
//! The same tests run against Folkmoot and etcd, because members are observed only through their API and their exit
//! status, and controlled only by signals. `network` injects faults into links, `cluster` starts and stops members,
//! `nemesis` draws faults from a seed and carries them out, and `load` runs clients and records their histories. The
//! history checkers are in `folkmoot-checkers`.

pub mod cluster;
pub mod load;
pub mod measure;
pub mod nemesis;
pub mod network;
pub mod round;
pub mod timeline;
pub mod wire;

use std::io::Write as _;

/// Prints a line; write errors are ignored.
pub fn print_line(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}
