//! The SHA-256 of an archive. It takes as long as reading or writing the rows, so it has a thread of its own.

use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::DIGEST_BYTES;

/// Parts that wait for the thread: about eight blocks with their headers.
const WAITING_PARTS_MAX: usize = 24;

/// Dropping it ends its thread.
pub(super) struct Digest {
    parts: SyncSender<Bytes>,
    thread: JoinHandle<[u8; DIGEST_BYTES]>,
}

impl Digest {
    pub fn start() -> io::Result<Self> {
        let (parts, received) = sync_channel::<Bytes>(WAITING_PARTS_MAX);
        let hash = move || received.into_iter().fold(Sha256::new(), Sha256::chain_update).finalize().into();
        Ok(Self { parts, thread: thread::Builder::new().name("archive-digest".to_owned()).spawn(hash)? })
    }

    pub fn update(&self, part: Bytes) {
        self.parts.send(part).expect("the thread runs until `finish`");
    }

    pub fn finish(self) -> [u8; DIGEST_BYTES] {
        drop(self.parts);
        self.thread.join().expect("hashing does not panic")
    }
}
