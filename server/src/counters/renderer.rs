//! The `/metrics` endpoint.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use http::{HeaderValue, Response, StatusCode, header};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::view;
use crate::http::ResponseBody;
use crate::node::NodeHandle;
use crate::work::{Client, acquire_permit, held_until_sent};

const TEXT_FORMAT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// Returns all of a member's metrics. The response holds one of the connection's permits until it is sent, so a client
/// that stops reading delays only its own requests.
pub async fn respond(node: &NodeHandle) -> Response<ResponseBody> {
    let metrics = &node.shared().metrics;
    let _running = metrics.scrapes_running.enter();
    if let Some(client) = Client::current() {
        client.wait_for_response_capacity().await;
    }
    acquire_permit().await;
    let handle = node.clone();
    let Ok(text) = metrics.renderer.next(move || view::render(&handle)).await else {
        let mut response = Response::new(ResponseBody::End);
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        return response;
    };
    metrics.scrapes.increment();
    let mut response = Response::new(ResponseBody::Plain(held_until_sent(text)));
    response.headers_mut().insert(header::CONTENT_TYPE, TEXT_FORMAT);
    response
}

/// The text of one rendering. It fails only if the server is stopping.
type Rendering = Shared<oneshot::Receiver<Bytes>>;

/// Renders the metrics for all waiting scrapes at once. At most one rendering runs and one is queued, however many
/// scrapes arrive or are cancelled.
#[derive(Default)]
pub(super) struct Renderer {
    queued: Mutex<Option<Rendering>>,
    running: Mutex<()>,
}

impl Renderer {
    /// Returns a rendering that starts after this call. Runs `render` on a blocking thread, unless one is queued.
    fn next(self: &Arc<Self>, render: impl FnOnce() -> String + Send + 'static) -> Rendering {
        let queue = || {
            let (renderer, (sender, text)) = (Arc::clone(self), oneshot::channel());
            tokio::task::spawn_blocking(move || {
                let _running = renderer.running.lock();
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
        let ((start, started), (finish, finished)) = (oneshot::channel(), oneshot::channel());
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
