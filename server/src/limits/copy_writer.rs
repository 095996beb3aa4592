//! Writes copies of the store without filling the disk.

use std::borrow::Borrow;
use std::fs::File;
use std::io::{self, Write};
use std::sync::Weak;

use folkmoot_storage::DiskSpace;

/// Bytes written between two checks of the free disk space.
const CHECK_INTERVAL_BYTES: usize = 2 << 20;

/// Writes a copy of the store to a file. Fails once the requester cancels the copy by dropping the `Arc` behind
/// `cancel_token`, or if writing would leave the member too little free disk space.
pub struct CopyWriter<F> {
    file: F,
    cancel_token: Weak<()>,
    /// Bytes that may be written before the next check.
    unchecked: usize,
}

impl<F: Borrow<File>> CopyWriter<F> {
    /// Creates a writer. Fails if a copy of `expected_bytes` would not fit on the disk.
    pub fn new(file: F, cancel_token: Weak<()>, expected_bytes: u64) -> io::Result<Self> {
        let writer = Self { file, cancel_token, unchecked: CHECK_INTERVAL_BYTES };
        writer.check_space(expected_bytes)?;
        Ok(writer)
    }

    /// Fails if the copy was cancelled, or if another `next_bytes` would leave the member too little disk space.
    fn check_space(&self, next_bytes: u64) -> io::Result<()> {
        if self.cancel_token.strong_count() == 0 {
            return Err(io::Error::other("call has ended"));
        }

        let space = DiskSpace::of_file(self.file.borrow())?;
        let needed_bytes = space.left_by_copies_bytes().saturating_add(next_bytes);
        if space.free_bytes < needed_bytes {
            let text = format!(
                "not enough disk space for a snapshot, free some or take it from another member: \
                 free_bytes={} needed_bytes={needed_bytes}",
                space.free_bytes
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        Ok(())
    }
}

impl<F: Borrow<File>> Write for CopyWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unchecked == 0 {
            self.check_space(CHECK_INTERVAL_BYTES as u64)?;
            self.unchecked = CHECK_INTERVAL_BYTES;
        }

        let written = self.file.borrow().write(bytes)?;
        self.unchecked = self.unchecked.saturating_sub(written);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.borrow().flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn writing_a_copy_stops_when_its_call_has_ended() {
        let file = tempfile::tempfile().expect("a file");
        let cancel_on_drop = Arc::new(());
        let mut writer = CopyWriter::new(&file, Arc::downgrade(&cancel_on_drop), 0).expect("there is room");
        let half = vec![0; CHECK_INTERVAL_BYTES / 2];
        writer.write_all(&half).expect("the call is still waiting");
        drop(cancel_on_drop);
        writer.write_all(&half).expect("cancellation is not checked yet");
        let error = writer.write_all(&half).expect_err("the call has ended");
        assert!(error.to_string().contains("call has ended"), "{error}");
    }

    #[test]
    fn a_copy_that_does_not_fit_is_refused_before_its_first_byte() {
        let file = tempfile::tempfile().expect("a file");
        let cancel_on_drop = Arc::new(());
        let refused =
            CopyWriter::new(&file, Arc::downgrade(&cancel_on_drop), u64::MAX).err().expect("too large");
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull, "{refused}");
        assert_eq!(file.metadata().expect("is open").len(), 0);
    }
}
