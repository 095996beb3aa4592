//! Reads the counters behind the charts from a member's `/metrics`. The browser computes the rates.

use std::collections::BTreeMap;

use bytes::Bytes;
use folkmoot_client::unstable::Socket;
use http::{Request, Uri};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use tonic::body::Body;
use tower::ServiceExt as _;

use crate::caller::{CONNECT_TIMEOUT, Caller, OWN_MEMBER, register};

const PATH: &str = "/metrics";
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Totals since the start of a member.
#[derive(Debug, Default, Serialize)]
pub struct Counters {
    reads: f64,
    writes: f64,
    /// Durations of requests. etcd has them from version 3.7.
    requests: Histogram,
    /// Durations of the log's syncs.
    syncs: Histogram,
}

#[derive(Debug, Default, Serialize)]
struct Histogram {
    seconds: f64,
    /// Cumulative counts by upper bound in seconds, up to `+Inf`.
    buckets: BTreeMap<String, f64>,
}

impl Histogram {
    /// Adds a series whose name ends with `_{part}`. The series of a bucket has an upper bound.
    fn add(&mut self, part: &str, bound: Option<&str>, value: f64) {
        match (part, bound) {
            ("sum", _) => self.seconds += value,
            ("bucket", Some(bound)) => *self.buckets.entry(bound.into()).or_default() += value,
            _ => {}
        }
    }
}

/// Returns the counters of a member; `None` if it does not serve its metrics at this endpoint in time.
pub async fn read(caller: &Caller, endpoint: &str) -> Option<Counters> {
    let page = tokio::time::timeout(CONNECT_TIMEOUT, fetch(caller, endpoint)).await.ok()??;
    Some(parse(&String::from_utf8_lossy(&page)))
}

/// Returns the page `/metrics` of a member; `None` after any failure.
async fn fetch(caller: &Caller, endpoint: &str) -> Option<Bytes> {
    // Without TLS, etcd passes all of HTTP/2 to gRPC, so plain connections request the page with HTTP/1.
    if endpoint == OWN_MEMBER {
        let connect = caller.connect.as_ref()?;
        let socket = connect().and_then(register).ok()?;
        fetch_with_http1(Box::new(socket), "localhost").await
    } else if endpoint.starts_with("http://") {
        let host = endpoint.parse::<Uri>().ok()?.authority()?.to_string();
        let socket = tokio::net::TcpStream::connect(&host).await.ok()?;
        fetch_with_http1(Box::new(socket), &host).await
    } else {
        let channel =
            folkmoot_client::unstable::dial(endpoint, caller.tls(endpoint), CONNECT_TIMEOUT).await.ok()?;
        let request = Request::get(PATH).body(Body::empty()).ok()?;
        let response = channel.oneshot(request).await.ok()?;
        collect(response).await
    }
}

async fn fetch_with_http1(socket: Box<dyn Socket>, host: &str) -> Option<Bytes> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await.ok()?;
    tokio::spawn(connection);

    let request = Request::get(PATH).header("host", host).body(Body::empty()).ok()?;
    let response = sender.send_request(request).await.ok()?;
    collect(response.map(Body::new)).await
}

/// Returns the body of a successful response; `None` if it is broken or too large.
async fn collect(response: http::Response<Body>) -> Option<Bytes> {
    if !response.status().is_success() {
        return None;
    }
    let body = Limited::new(response.into_body(), PAGE_BYTES_MAX).collect().await.ok()?;
    Some(body.to_bytes())
}

/// Sums up the series that the charts need, from Prometheus' text format.
fn parse(page: &str) -> Counters {
    let mut counters = Counters::default();
    for (series, value) in page.lines().filter_map(|line| line.rsplit_once(' ')) {
        let Ok(value) = value.parse::<f64>() else { continue };
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let label = |start| labels.split(',').find_map(|label| label.strip_prefix(start)?.split('"').nth(1));

        match name.rsplit_once('_') {
            Some(("etcd_server_request_duration_seconds", part)) => {
                counters.requests.add(part, label("le="), value)
            }
            Some(("etcd_disk_wal_fsync_duration_seconds", part)) => {
                counters.syncs.add(part, label("le="), value)
            }
            Some(("grpc_server_started", "total")) => match label("grpc_method=") {
                Some("Range" | "RangeStream") => counters.reads += value,
                Some("Put" | "DeleteRange" | "Txn") => counters.writes += value,
                _ => {}
            },
            _ => {}
        }
    }
    counters
}

#[cfg(test)]
mod tests {
    #[test]
    fn series_are_summed_over_their_other_labels() {
        let counters = super::parse(
            r#"# TYPE grpc_server_started_total counter
grpc_server_started_total{grpc_method="Put",grpc_type="unary"} 1e+03
grpc_server_started_total{grpc_method="Txn",grpc_type="unary"} 2
grpc_server_started_total{grpc_method="Status",grpc_type="unary"} 7
etcd_server_request_duration_seconds_bucket{type="Put",le="0.001"} 3
etcd_server_request_duration_seconds_bucket{type="Range",le="0.001"} 4
etcd_disk_wal_fsync_duration_seconds_sum 0.5"#,
        );
        assert_eq!((counters.reads, counters.writes), (0.0, 1002.0));
        assert_eq!((counters.requests.buckets["0.001"], counters.syncs.seconds), (7.0, 0.5));
    }
}
