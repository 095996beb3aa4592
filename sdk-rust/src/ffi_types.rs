//! Some exported structs have field types that UniFFI does not support. This module maps them to supported types.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use bytes::Bytes;

use crate::watch::BufferLimits;

type Ports = BTreeMap<String, u16>;
type Attributes = BTreeMap<String, String>;

/// Buffer limits for a watch: the maximum number of unread batches, and their maximum total size in bytes.
#[derive(uniffi::Record)]
pub struct WatchBuffer {
    batches: u64,
    bytes: u64,
}

uniffi::custom_type!(Bytes, Vec<u8>, { remote });
uniffi::custom_type!(PathBuf, String, {
    remote,
    lower: |path| path.to_string_lossy().into_owned(),
    try_lift: |text| Ok(text.into()),
});
uniffi::custom_type!(Ports, HashMap<String, u16>, {
    remote,
    lower: |ports| ports.into_iter().collect(),
    try_lift: |ports| Ok(ports.into_iter().collect()),
});
uniffi::custom_type!(Attributes, HashMap<String, String>, {
    remote,
    lower: |attributes| attributes.into_iter().collect(),
    try_lift: |attributes| Ok(attributes.into_iter().collect()),
});
uniffi::custom_type!(BufferLimits, WatchBuffer, {
    remote,
    lower: |limits| WatchBuffer { batches: limits.0 as u64, bytes: limits.1 as u64 },
    try_lift: |limits| Ok((limits.batches.try_into()?, limits.bytes.try_into()?)),
});
