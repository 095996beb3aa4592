//! Reads the counters behind the charts from a member's `/metrics`. The browser computes the rates.

use std::collections::BTreeMap;

use bytes::Bytes;
use folkmoot_client::embedding::Socket;
use http::{Request, Uri};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use tower::ServiceExt as _;

use crate::Body;
use crate::caller::{CONNECT_TIMEOUT, Caller, OWN_MEMBER, register};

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

/// Returns `None` if the member does not serve its metrics at this endpoint.
pub async fn read(caller: &Caller, endpoint: &str) -> Option<Counters> {
    let page = tokio::time::timeout(CONNECT_TIMEOUT, fetch(caller, endpoint)).await.ok()??;
    Some(parse(&String::from_utf8_lossy(&page)))
}

async fn fetch(caller: &Caller, endpoint: &str) -> Option<Bytes> {
    let request = Request::get("/metrics");
    // Without TLS, etcd passes all of HTTP/2 to gRPC.
    let (socket, host): (Box<dyn Socket>, _) = if endpoint == OWN_MEMBER {
        (Box::new(caller.connect.as_ref()?().and_then(register).ok()?), "localhost".to_owned())
    } else if endpoint.starts_with("http://") {
        let host = endpoint.parse::<Uri>().ok()?.authority()?.to_string();
        (Box::new(tokio::net::TcpStream::connect(&host).await.ok()?), host)
    } else {
        let channel = folkmoot_client::dial(endpoint, caller.tls(endpoint), CONNECT_TIMEOUT).await.ok()?;
        return collect(channel.oneshot(request.body(Body::empty()).ok()?).await.ok()?).await;
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await.ok()?;
    tokio::spawn(connection);
    let request = request.header("host", host).body(Body::empty()).ok()?;
    collect(sender.send_request(request).await.ok()?.map(Body::new)).await
}

async fn collect(response: http::Response<Body>) -> Option<Bytes> {
    let body = response.status().is_success().then(|| response.into_body())?;
    Some(Limited::new(body, PAGE_BYTES_MAX).collect().await.ok()?.to_bytes())
}

fn parse(page: &str) -> Counters {
    let mut counters = Counters::default();
    for (series, value) in page.lines().filter_map(|line| line.rsplit_once(' ')) {
        let Ok(value) = value.parse::<f64>() else { continue };
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let label = |start| labels.split(',').find_map(|label| label.strip_prefix(start)?.split('"').nth(1));
        let (histogram, part) = match name.rsplit_once('_') {
            Some(("etcd_server_request_duration_seconds", part)) => (&mut counters.requests, part),
            Some(("etcd_disk_wal_fsync_duration_seconds", part)) => (&mut counters.syncs, part),
            Some(("grpc_server_started", "total")) => {
                match label("grpc_method=") {
                    Some("Range" | "RangeStream") => counters.reads += value,
                    Some("Put" | "DeleteRange" | "Txn") => counters.writes += value,
                    _ => {}
                }
                continue;
            }
            _ => continue,
        };
        match (part, label("le=")) {
            ("sum", _) => histogram.seconds += value,
            ("bucket", Some(bound)) => *histogram.buckets.entry(bound.into()).or_default() += value,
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
