//! The `/metrics` endpoint.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http::{HeaderValue, Response, header};

use super::view;
use crate::http::ResponseBody;
use crate::node::NodeHandle;
use crate::work::{Client, Length, held_until_sent, in_background, take_turn};

const TEXT_FORMAT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// Returns all of a member's metrics. The response holds one of the connection's permits until it is sent, so a client
/// that stops reading delays only its own requests.
pub async fn respond(node: &NodeHandle) -> Response<ResponseBody> {
    let metrics = &node.shared().metrics;
    let _running = metrics.scrapes_running.enter();
    if let Some(client) = Client::current() {
        client.room_for_answer().await;
    }
    take_turn().await;
    // Other scrapes wait for this rendering, so it must not depend on the progress of this connection.
    let text = match tokio::spawn(render(node.clone())).await {
        Ok(text) => text,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    };
    metrics.scrapes.increment();
    let mut response = Response::new(ResponseBody::Plain(held_until_sent(text)));
    response.headers_mut().insert(header::CONTENT_TYPE, TEXT_FORMAT);
    response
}

async fn render(node: NodeHandle) -> Bytes {
    let handle = node.clone();
    node.shared().metrics.rendering.fresh(in_background(Length::Short, move || view::render(&handle))).await
}

/// Renders the metrics one at a time, and gives the same text to all scrapes that have waited for it. A flood of
/// scrapes therefore takes one thread and few buffers.
#[derive(Default)]
pub(super) struct SharedRendering {
    /// Number of renderings that have started.
    started: AtomicU64,
    /// Number and text of the last finished rendering.
    last: tokio::sync::Mutex<(u64, Bytes)>,
}

impl SharedRendering {
    /// Returns the text of a rendering that started after this call. Runs `render` only if there is none.
    async fn fresh(&self, render: impl Future<Output = String>) -> Bytes {
        let started_before = self.started.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.0 <= started_before {
            let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
            *last = (number, render.await.into());
        }
        last.1.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn waiting_scrapes_share_a_rendering_that_started_after_them() {
        let shared = SharedRendering::default();
        let (finish, finished) = tokio::sync::oneshot::channel();
        let mut running = Box::pin(shared.fresh(async { finished.await.unwrap() }));
        assert!(running.as_mut().now_or_never().is_none());
        let mut waiting = ["second", "third"].map(|text| Box::pin(shared.fresh(ready(text.into()))));
        assert!(waiting.iter_mut().all(|scrape| scrape.as_mut().now_or_never().is_none()));
        finish.send("first".into()).unwrap();
        assert_eq!(running.await, "first");
        for scrape in waiting {
            assert_eq!(scrape.await, "second");
        }
        assert_eq!(shared.fresh(ready("fourth".into())).await, "fourth");
    }

    #[tokio::test]
    async fn a_cancelled_rendering_leaves_no_stale_text() {
        let shared = SharedRendering::default();
        shared.fresh(ready("old".into())).await;
        assert!(shared.fresh(pending()).now_or_never().is_none());
        assert_eq!(shared.fresh(ready("new".into())).await, "new");
    }
}
