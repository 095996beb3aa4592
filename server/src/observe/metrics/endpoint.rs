//! The `/metrics` endpoint.

use http::{HeaderValue, Response, header};

use super::view;
use crate::http::ResponseBody;
use crate::node::NodeHandle;
use crate::work::{Client, Length, held_until_sent, in_background};

const TEXT_FORMAT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// Returns all of a member's metrics. The response counts against the connection's limit on unread bytes, so a client
/// that stops reading delays only its own requests.
pub async fn respond(node: &NodeHandle) -> Response<ResponseBody> {
    let metrics = &node.shared().metrics;
    let _running = metrics.scrapes_running.enter();
    if let Some(client) = Client::current() {
        client.room_for_answer().await;
    }
    let handle = node.clone();
    let text = in_background(Length::Short, move || view::render(&handle)).await;
    metrics.scrapes.increment();
    let mut response = Response::new(ResponseBody::Plain(held_until_sent(text.into())));
    response.headers_mut().insert(header::CONTENT_TYPE, TEXT_FORMAT);
    response
}
