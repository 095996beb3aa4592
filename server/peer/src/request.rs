//! Requests that a server may send to members before it is a member itself.

use std::time::Duration;

use folkmoot_core::types::{LogIndex, Term};
use folkmoot_core::wal::LogPoint;

use crate::codec::{Malformed, Reader};
use crate::dial::{fetch, malformed};
use crate::dial_error::DialError;
use crate::handshake::{BlockKind, ClusterInfo, HANDSHAKE_BYTES_MAX, INFO_BYTES_MAX, ProbeResponse};
use crate::stream::PeerTls;
use crate::url::PeerUrl;

/// None of the members returned a description of the cluster.
#[derive(Debug, thiserror::Error)]
#[error("no member responded, check the peer URLs of the existing members: {}", list(tried))]
pub struct FetchError {
    /// Each URL that was tried, with the reason for its failure.
    pub tried: Vec<(String, DialError)>,
}

fn list(tried: &[(String, DialError)]) -> String {
    if tried.is_empty() {
        return "no URL given".to_owned();
    }
    tried.iter().map(|(_, error)| error.to_string()).collect::<Vec<_>>().join("; ")
}

/// Requests a description of the cluster from the members at these URLs, in turn, until one answers. `within` is the
/// timeout of each request.
pub async fn fetch_cluster(
    tls: &PeerTls,
    urls: &[String],
    within: Duration,
) -> Result<ClusterInfo, FetchError> {
    let mut tried = Vec::new();
    for url in urls {
        match fetch_from(tls, url, within).await {
            Ok(info) => return Ok(info),
            Err(error) => tried.push((url.clone(), error)),
        }
    }
    Err(FetchError { tried })
}

async fn fetch_from(tls: &PeerTls, url: &str, within: Duration) -> Result<ClusterInfo, DialError> {
    let url = PeerUrl::parse(url)?;
    let request = BlockKind::ClusterInfo;
    let response = BlockKind::ClusterInfoResponse;
    let block = fetch(tls, &url, request, response, INFO_BYTES_MAX, within).await?;
    ClusterInfo::decode(&block.body).map_err(|error| malformed(&url, error))
}

/// Requests the identity of the member that listens at a URL.
pub async fn probe(tls: &PeerTls, url: &str, within: Duration) -> Result<ProbeResponse, DialError> {
    let url = PeerUrl::parse(url)?;
    let request = BlockKind::Probe;
    let response = BlockKind::ProbeResponse;
    let block = fetch(tls, &url, request, response, HANDSHAKE_BYTES_MAX, within).await?;
    ProbeResponse::decode(&block.body).map_err(|error| malformed(&url, error))
}

/// Requests the last log entry of the member that listens at a URL.
pub async fn fetch_log_end(tls: &PeerTls, url: &str, within: Duration) -> Result<LogPoint, DialError> {
    let url = PeerUrl::parse(url)?;
    let block =
        fetch(tls, &url, BlockKind::LogEnd, BlockKind::LogEndResponse, HANDSHAKE_BYTES_MAX, within).await?;
    decode_log_end(&block.body).map_err(|error| malformed(&url, error))
}

pub(crate) fn encode_log_end(end: LogPoint) -> Vec<u8> {
    [end.term.0.to_le_bytes(), end.index.0.to_le_bytes()].concat()
}

fn decode_log_end(body: &[u8]) -> Result<LogPoint, Malformed> {
    let mut body = Reader::new(body);
    Ok(LogPoint { term: Term(body.u64("term")?), index: LogIndex(body.u64("index")?) })
}
