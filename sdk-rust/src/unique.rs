//! Random numbers that tell processes apart.
//!
//! Each id, generated name and secret comes from here.

use rand::TryRng as _;
use rand::rngs::SysRng;

/// Returns a number from the operating system. Use it for each id, name and secret: the generator of `rand::random` is in
/// the memory of the process, so forked workers and the clones of a virtual machine all draw the same numbers from it.
pub fn number() -> u128 {
    let mut bytes = [0; size_of::<u128>()];
    SysRng.try_fill_bytes(&mut bytes).expect("the operating system has random numbers");
    u128::from_ne_bytes(bytes)
}

/// Returns half of a [`number`].
pub(crate) fn short_number() -> u64 {
    SysRng.try_next_u64().expect("the operating system has random numbers")
}
