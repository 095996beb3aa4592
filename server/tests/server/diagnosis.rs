//! Traces, profiles and the log lines about slow requests.

use std::io::Read as _;

use folkmoot_proto::etcdserverpb as pb;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::common::{TestServer, bytes, put, put_request};
use crate::metrics::request;
use crate::process::{ALL_ARE_SLOW, Process};

struct Collector(mpsc::UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.send(request.into_inner()).unwrap();
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn attribute(attributes: &[KeyValue], key: &str) -> Option<Value> {
    attributes.iter().find(|attribute| attribute.key == key)?.value.clone()?.value
}

#[tokio::test]
async fn a_sampled_request_reaches_the_collector_as_a_child_of_its_caller() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = TestServer::start_with(|config| {
        config.tracing.enabled = true;
        config.tracing.address = listener.local_addr().unwrap().to_string();
    });
    let (sender, mut exported) = mpsc::unbounded_channel();
    let collector = TraceServiceServer::new(Collector(sender));
    let incoming = TcpListenerStream::new(listener);
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(collector, incoming));
    let mut kv = server.kv().await;
    put(&mut kv, "not", "sampled").await;
    let mut sampled = Request::new(put_request("canary", "canary"));
    let parent = format!("00-{}-{}-01", "11".repeat(16), "22".repeat(8));
    sampled.metadata_mut().insert("traceparent", parent.parse().unwrap());
    kv.put(sampled).await.unwrap();

    let batch = exported.recv().await.unwrap().resource_spans.remove(0);
    assert!(!format!("{batch:?}").contains("canary"));
    let text = |text: &str| Some(Value::StringValue(text.into()));
    assert_eq!(attribute(&batch.resource.unwrap().attributes, "service.name"), text("etcd"));
    let [span] = &batch.scope_spans[0].spans[..] else { panic!("{:?}", batch.scope_spans) };
    assert_eq!((&span.trace_id, &span.parent_span_id), (&vec![0x11; 16], &vec![0x22; 8]));
    assert_eq!(attribute(&span.attributes, "rpc.method"), text("etcdserverpb.KV/Put"));
    assert_eq!(attribute(&span.attributes, "rpc.response.status_code"), text("OK"));
    let sync = attribute(&span.attributes, "folkmoot.sync.duration");
    assert!(matches!(sync, Some(Value::DoubleValue(seconds)) if seconds > 0.0), "{sync:?}");
}

#[tokio::test]
async fn a_slow_request_is_logged_with_its_keys_and_stages_and_without_its_value() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start_with(dir.path(), &[(ALL_ARE_SLOW, String::new())]);
    let mut kv = process.kv().await;
    put(&mut kv, "large", &"canary".repeat(20_000)).await;
    kv.range(pb::RangeRequest { key: bytes("large"), ..Default::default() }).await.unwrap();
    kv.put(put_request("", "canary")).await.unwrap_err();
    process.signal(Signal::TERM);
    let (_, log) = process.wait();
    let lines = log.lines().filter(|line| line.contains("request stats"));
    let lines: Vec<serde_json::Value> = lines.map(|line| serde_json::from_str(line).unwrap()).collect();
    let [write, read, failed] = &lines[..] else { panic!("{log}") };
    assert_eq!(write["request content"], r#"key:"large" value_size:120000"#);
    for stage in ["queue", "log", "sync", "apply"] {
        assert!(write[stage].as_str().is_some_and(|time| time != "0ns"), "{stage}: {write}");
    }
    assert!(read["sync"] == "0ns" && read["send"] != "0ns" && read["response count"] == 1, "{read}");
    assert_eq!(failed["status"], "InvalidArgument");
    assert!(!log.contains("canary"));
}

/// Fetches a profile and decompresses it, so that tests can search it for names.
async fn profile(address: &str, name: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream
        .write_all(format!("GET /debug/pprof/{name} HTTP/1.0\r\nHost: a\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut response = Vec::new();
    let mut profile = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    let body = memchr::memmem::find(&response, b"\r\n\r\n").unwrap() + 4;
    flate2::read::GzDecoder::new(&response[body..]).read_to_end(&mut profile).unwrap();
    String::from_utf8_lossy(&profile).into_owned()
}

#[tokio::test]
async fn profiles_name_functions_and_parts_of_the_server() {
    let (head, _) = request(TestServer::start().addr(), "GET /debug/pprof/heap").await;
    assert!(head.contains("404"), "disabled by default: {head}");

    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start(dir.path(), None);
    let mut kv = process.kv().await;
    let address = process.address().unwrap();
    let load = tokio::spawn(async move { while kv.put(put_request("a", "1")).await.is_ok() {} });
    let mut attempts = 0..30;
    while !profile(&address, "profile?seconds=1").await.contains("folkmoot_server::") {
        assert!(attempts.next().is_some(), "no sample names a function of the server");
    }
    assert!(profile(&address, "heap").await.contains("watches"));
    let (head, body) = request(address.parse().unwrap(), "GET /debug/pprof/profile?seconds=-1").await;
    assert!(head.contains("400") && body.contains("from 1 to 3600"), "{head}{body}");
    process.signal(Signal::KILL);
    process.wait();
    load.await.unwrap();
}
