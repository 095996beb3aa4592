//! Tests that need several modules.

mod full_disk;
mod store;
