//! Bounds the work that scrapes of `/metrics` cause.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The text of one rendering. It fails only if the server is stopping.
type Rendering = Shared<oneshot::Receiver<Bytes>>;

/// Renders the metrics for all waiting scrapes at once. At most one rendering runs and one is queued, however many
/// scrapes arrive or are cancelled.
#[derive(Default)]
pub struct Renderer {
    queued: Mutex<Option<Rendering>>,
    running: Mutex<()>,
}

impl Renderer {
    /// Returns a rendering that starts after this call. Runs `render` on a blocking thread, unless one is queued.
    pub fn next(self: &Arc<Self>, render: impl FnOnce() -> String + Send + 'static) -> Rendering {
        let queue = || {
            let renderer = Arc::clone(self);
            let (sender, text) = oneshot::channel();
            tokio::task::spawn_blocking(move || {
                let _running = renderer.running.lock();
                // This rendering starts now, so later scrapes must queue a new one.
                renderer.queued.lock().take();
                // Fails if all scrapes were cancelled.
                let _ = sender.send(Bytes::from(render()));
            });
            text.shared()
        };
        self.queued.lock().get_or_insert_with(queue).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn scrapes_that_arrive_during_a_rendering_share_the_next_one() {
        let renderer = Arc::new(Renderer::default());
        let (start, started) = oneshot::channel();
        let (finish, finished) = oneshot::channel();
        let running = renderer.next(move || {
            start.send(()).unwrap();
            finished.blocking_recv().unwrap()
        });
        started.await.unwrap();
        // The scrape that has queued the rendering is cancelled, and so are many others.
        drop(renderer.next(|| "second".into()));
        (0..1000).for_each(|_| drop(renderer.next(|| "not rendered".into())));
        assert_eq!(Arc::strong_count(&renderer), 3, "one rendering runs, and one is queued");
        let waiting = renderer.next(|| "not rendered".into());
        finish.send("first".into()).unwrap();
        assert_eq!(running.await.unwrap(), "first");
        assert_eq!(waiting.await.unwrap(), "second");
        assert_eq!(renderer.next(|| "third".into()).await.unwrap(), "third");
    }
}
