//! Batches the index prefetches of concurrent gets on one runtime.
//!
//! A lookup in a large index has about five CPU cache misses, each of which depends on the one before. A get therefore
//! lets the other ready calls run first. The first get that continues prefetches the paths of all waiting gets at once.
//! This changes no result: each get still makes its own lookup afterwards.

use std::cell::RefCell;
use std::task::Poll;

use bytes::Bytes;
use folkmoot_core::mvcc::Reader;

/// Minimum number of keys in the store for prefetching. A smaller index mostly stays in the CPU caches.
const INDEX_KEYS_MIN: usize = 1_000_000;
/// Maximum number of keys in a batch. With more, the first paths would leave the CPU caches before they are used.
const BATCH_KEYS_MAX: usize = 64;

thread_local! {
    /// Keys of this runtime's waiting gets that are not prefetched yet. It is empty whenever no get waits.
    static WAITING: RefCell<Vec<Bytes>> = const { RefCell::new(Vec::new()) };
}

/// Prefetches the index path of `key` together with those of other gets, if the store is large. Waits only for tasks
/// that are ready to run.
pub async fn with_other_gets(reader: &Reader, key: &Bytes) {
    if reader.key_count() >= INDEX_KEYS_MIN {
        in_batch(key, |keys| reader.prefetch(keys)).await;
    }
}

/// Adds `key` to this runtime's batch, and yields once unless the batch is full. The first get that continues calls
/// `prefetch` for the whole batch, if that has several keys.
async fn in_batch(key: &Bytes, prefetch: impl Fn(&[Bytes])) {
    /// Ends the batch when it is dropped, so that a cancelled get leaves no key behind.
    struct EndBatchOnDrop<F: Fn(&[Bytes])>(F);

    impl<F: Fn(&[Bytes])> Drop for EndBatchOnDrop<F> {
        fn drop(&mut self) {
            WAITING.with_borrow_mut(|keys| {
                if keys.len() > 1 {
                    (self.0)(keys);
                }
                keys.clear();
            });
        }
    }

    let _end_on_drop = EndBatchOnDrop(prefetch);
    let has_capacity = WAITING.with_borrow_mut(|keys| {
        keys.push(key.clone());
        keys.len() < BATCH_KEYS_MAX
    });
    if has_capacity {
        yield_once().await;
    }
}

/// Lets the ready tasks run. Unlike tokio's `yield_now`, this makes no system call when no other task is ready.
async fn yield_once() {
    let mut has_yielded = false;
    std::future::poll_fn(|cx| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn ready_gets_share_batches_of_a_bounded_size() {
        for (gets, expected) in [(1, &[][..]), (3, &[3]), (BATCH_KEYS_MAX + 5, &[BATCH_KEYS_MAX, 5])] {
            let key = Bytes::new();
            let sizes = RefCell::new(Vec::new());
            join_all((0..gets).map(|_| in_batch(&key, |keys| sizes.borrow_mut().push(keys.len())))).await;
            assert_eq!(sizes.into_inner(), expected);
        }
    }

    #[test]
    fn a_cancelled_get_releases_its_key() {
        let key = Bytes::from(vec![1]);
        assert!(in_batch(&key, |_| {}).now_or_never().is_none());
        assert!(key.is_unique());
    }
}
