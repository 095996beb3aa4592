//! The implementation for other systems. Each function reports that its feature is missing.
//!
//! Durability needs no fallback: the standard library's `sync_all` and `sync_data` use `F_FULLFSYNC` on macOS, where
//! `fsync` does not flush the disk's cache. `.cargo/config.toml` enables the same for RocksDB.

use std::fs::File;
use std::path::Path;

// `cargo install --git` doesn't read that file.
#[cfg(all(target_os = "macos", feature = "rocksdb"))]
const _: () = assert!(
    option_env!("CXXFLAGS_aarch64_apple_darwin").is_some(),
    "this RocksDB would lose writes in a power cut: on macOS, build in a clone with `make build RELEASE=1`"
);

pub fn open_direct(_: &Path) -> Option<File> {
    None
}

pub fn allocate(_: &File, _bytes: u64) -> rustix::io::Result<()> {
    Err(rustix::io::Errno::OPNOTSUPP)
}

#[cfg(feature = "rocksdb")]
pub fn evict_from_page_cache(_: &Path) {}

/// Changes nothing, because `setpriority` would apply to the whole process.
pub fn set_thread_nice(_nice: i32) -> bool {
    false
}

pub fn memory_bytes() -> Option<u64> {
    None
}
