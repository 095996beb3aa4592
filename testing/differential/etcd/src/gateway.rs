//! A client for a server's JSON gateway.
//!
//! Messages are converted with their descriptors. A response must be exactly the JSON that protobuf defines for its
//! message: field names as in the `.proto` files, 64-bit numbers as strings, no fields with default values. Comparing
//! two decoded messages is therefore as strict as comparing their JSON.

use std::sync::OnceLock;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions,
};
use serde_json::Value;
use tokio::net::TcpStream;
use tonic::{Code, Status};

use crate::transport::{Failure, Rpc};

/// A connection to the gateway of one server.
pub struct Gateway {
    /// `HOST:PORT` of the server.
    address: String,
    /// Connection without a pending request.
    idle: Option<SendRequest<Full<Bytes>>>,
}

impl Gateway {
    /// Creates a client for the gateway at `HOST:PORT`, without connecting to it.
    pub fn new(address: &str) -> Gateway {
        Gateway { address: address.to_owned(), idle: None }
    }

    /// Makes a unary call.
    pub async fn unary<Q, A>(&mut self, rpc: Rpc, request: &Q, token: Option<&str>) -> Result<A, Failure>
    where
        Q: Message,
        A: Message + Default,
    {
        let [input, output] = descriptors(rpc)?;
        // Put the connection back only once the response has arrived. Otherwise, the next call could receive the
        // response meant for a cancelled call.
        let mut connection = match self.idle.take() {
            Some(idle) => idle,
            None => self.dial().await?,
        };
        // The server may have closed the connection while it was idle.
        if connection.ready().await.is_err() {
            connection = self.dial().await?;
        }
        let request = self.request(rpc, encode(input, request)?, token)?;
        let response = connection.send_request(request).await.map_err(unavailable)?;
        let status = response.status();
        let json = is_json(&response);
        let body = response.into_body().collect().await.map_err(unavailable)?.to_bytes();
        self.idle = Some(connection);
        let value = parse(&body, json)?;
        if status == StatusCode::OK { decode(output, &value) } else { Err(failure(&value, Some(status))) }
    }

    /// Makes a server-streaming call on a dedicated connection.
    pub async fn stream<Q, A>(
        &mut self,
        rpc: Rpc,
        request: &Q,
        token: Option<&str>,
    ) -> Result<BoxStream<'static, Result<A, Failure>>, Failure>
    where
        Q: Message,
        A: Message + Default + 'static,
    {
        let [input, output] = descriptors(rpc)?;
        let request = self.request(rpc, encode(input, request)?, token)?;
        let response = self.dial().await?.send_request(request).await.map_err(unavailable)?;
        let status = response.status();
        let json = is_json(&response);
        let lines = Lines { body: response.into_body(), buffer: Vec::new() };
        let responses = stream::unfold(lines, move |mut lines| {
            let output = output.clone();
            async move {
                let response = match lines.next().await? {
                    Ok(line) => parse(&line, json).and_then(|value| item(output, &value, status)),
                    Err(failure) => Err(failure),
                };
                Some((response, lines))
            }
        });
        Ok(responses.boxed())
    }

    async fn dial(&self) -> Result<SendRequest<Full<Bytes>>, Failure> {
        let stream = TcpStream::connect(&self.address).await.map_err(unavailable)?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(unavailable)?;
        // The task ends when the server closes the connection, or when the sender and all responses are dropped.
        tokio::spawn(connection);
        Ok(sender)
    }

    fn request(&self, rpc: Rpc, body: String, token: Option<&str>) -> Result<Request<Full<Bytes>>, Failure> {
        let mut request = Request::post(rpc.path)
            .header(header::HOST, &self.address)
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, token);
        }
        request.body(Full::new(body.into())).map_err(Failure::malformed)
    }
}

/// The body of a streaming response, with one message per line.
struct Lines {
    body: Incoming,
    buffer: Vec<u8>,
}

impl Lines {
    async fn next(&mut self) -> Option<Result<Vec<u8>, Failure>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return Some(Ok(self.buffer.drain(..=end).collect()));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.buffer.extend_from_slice(frame.data_ref().unwrap_or(&Bytes::new())),
                Some(Err(e)) => return Some(Err(unavailable(e))),
                None if self.buffer.is_empty() => return None,
                None => return Some(Ok(std::mem::take(&mut self.buffer))),
            }
        }
    }
}

fn unavailable(error: impl std::fmt::Display) -> Failure {
    Status::unavailable(error.to_string()).into()
}

fn is_json(response: &Response<Incoming>) -> bool {
    response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json")
}

fn parse(body: &[u8], json: bool) -> Result<Value, Failure> {
    let text = String::from_utf8_lossy(body);
    match serde_json::from_slice(body) {
        Ok(value) if json => Ok(value),
        Ok(_) => Err(Failure::malformed(format!("JSON with another content type body={text}"))),
        Err(e) => Err(Failure::malformed(format!("not JSON: {e} body={text}"))),
    }
}

/// Returns the descriptors of the request and the response of a call.
fn descriptors(rpc: Rpc) -> Result<[MessageDescriptor; 2], Failure> {
    static POOL: OnceLock<Result<DescriptorPool, String>> = OnceLock::new();
    let decode = || DescriptorPool::decode(folkmoot_proto::DESCRIPTOR_SET).map_err(|e| e.to_string());
    let pool = POOL.get_or_init(decode).as_ref().map_err(Failure::malformed)?;
    let service = pool.get_service_by_name(rpc.service);
    let method = service.and_then(|service| service.methods().find(|method| method.name() == rpc.method));
    let method = method.ok_or_else(|| Failure::malformed(format!("no such call {rpc:?}")))?;
    Ok([method.input(), method.output()])
}

fn to_json(message: &DynamicMessage) -> Result<Value, Failure> {
    let options = SerializeOptions::new().use_proto_field_name(true);
    message.serialize_with_options(serde_json::value::Serializer, &options).map_err(Failure::malformed)
}

fn encode(descriptor: MessageDescriptor, message: &impl Message) -> Result<String, Failure> {
    let bytes = message.encode_to_vec();
    let message = DynamicMessage::decode(descriptor, bytes.as_slice()).map_err(Failure::malformed)?;
    // A server must accept field names in both camelCase and snake_case. To test both reproducibly, pick the spelling
    // from the parity of the encoded length.
    if bytes.len().is_multiple_of(2) {
        return serde_json::to_string(&message).map_err(Failure::malformed);
    }
    Ok(to_json(&message)?.to_string())
}

fn decode<A: Message + Default>(descriptor: MessageDescriptor, value: &Value) -> Result<A, Failure> {
    let options = DeserializeOptions::new().deny_unknown_fields(true);
    let message = DynamicMessage::deserialize_with_options(descriptor, value, &options)
        .map_err(|e| Failure::malformed(format!("not this message: {e} body={value}")))?;
    let canonical = to_json(&message)?;
    if canonical != *value {
        return Err(Failure::malformed(format!("expected the form {canonical} body={value}")));
    }
    A::decode(message.encode_to_vec().as_slice()).map_err(Failure::malformed)
}

/// Decodes one message of a stream: `{"result": …}` or `{"error": …}`. An error before the first message of a stream
/// can also have the form of a unary call's error.
fn item<A: Message + Default>(
    descriptor: MessageDescriptor,
    value: &Value,
    status: StatusCode,
) -> Result<A, Failure> {
    let fields = value.as_object().map_or(0, serde_json::Map::len);
    match (value.get("result"), value.get("error")) {
        (Some(result), None) if fields == 1 && status == StatusCode::OK => decode(descriptor, result),
        (None, Some(error)) if fields == 1 => {
            Err(failure(error, (status != StatusCode::OK).then_some(status)))
        }
        _ => Err(failure(value, Some(status))),
    }
}

/// Parses a JSON error, and checks that the HTTP status matches its gRPC code. Folkmoot adds the fields of etcd up to
/// 3.5, which must say the same.
fn failure(value: &Value, status: Option<StatusCode>) -> Failure {
    let code = value.get("code").and_then(Value::as_i64).and_then(|code| i32::try_from(code).ok());
    let message = value.get("message").map_or(Some(""), Value::as_str);
    let http = code.map(http_status).unwrap_or_default();
    let known = |(name, field): (&String, &Value)| match name.as_str() {
        "code" | "message" => true,
        "error" => field.as_str() == message,
        "grpc_code" => Some(field) == value.get("code"),
        "http_code" => *field == http.as_u16(),
        "http_status" => *field == http.canonical_reason().unwrap_or_default(),
        _ => false,
    };
    match (code, message, value.as_object()) {
        (Some(code), Some(message), Some(fields))
            if fields.iter().all(known) && status.is_none_or(|status| status == http) =>
        {
            Failure { code: Some(Code::from_i32(code)), message: message.to_owned() }
        }
        _ => Failure::malformed(format!(
            "error body does not match the HTTP status: status={status:?} body={value}"
        )),
    }
}

/// Returns the HTTP status for a gRPC status code.
fn http_status(code: i32) -> StatusCode {
    let status = match Code::from_i32(code) {
        Code::Ok => 200,
        Code::Cancelled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::PermissionDenied => 403,
        Code::Unauthenticated => 401,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    };
    StatusCode::from_u16(status).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::{rpc, service};
    use folkmoot_proto::etcdserverpb as pb;
    use serde_json::json;

    fn grant(value: Value) -> Result<pb::LeaseGrantResponse, Failure> {
        let [_, output] = descriptors(rpc(service::LEASE, "LeaseGrant", "/v3/lease/grant"))?;
        decode(output, &value)
    }

    #[test]
    fn only_the_canonical_form_of_a_message_is_accepted() {
        let header = json!({"revision": "5"});
        let lease = grant(json!({"header": header, "ID": "7", "TTL": "60"})).unwrap();
        assert_eq!((lease.id, lease.ttl, lease.header.unwrap().revision), (7, 60, 5));
        for wrong in [
            json!({"header": header, "ID": 7, "TTL": "60"}),
            json!({"header": header, "ID": "7", "TTL": "60", "error": ""}),
            json!({"header": header, "id": "7"}),
            json!({"header": header, "raftTerm": "7"}),
            json!([]),
        ] {
            assert_eq!(grant(wrong.clone()).unwrap_err().code, None, "{wrong}");
        }
    }

    #[test]
    fn the_http_status_must_match_the_grpc_code() {
        let error = json!({"code": 5, "message": "etcdserver: requested lease not found"});
        assert_eq!(failure(&error, Some(StatusCode::NOT_FOUND)).code, Some(Code::NotFound));
        assert_eq!(failure(&error, Some(StatusCode::OK)).code, None);
        assert_eq!(failure(&json!({"code": 5, "details": []}), None).code, None);
        assert_eq!(failure(&json!("text"), None).code, None);
    }

    #[test]
    fn the_older_fields_of_an_error_must_agree_with_the_newer() {
        let error = json!({
            "code": 5, "message": "gone",
            "error": "gone", "grpc_code": 5, "http_code": 404, "http_status": "Not Found",
        });
        assert_eq!(failure(&error, None).code, Some(Code::NotFound));
        for name in ["error", "grpc_code", "http_code", "http_status"] {
            let mut wrong = error.clone();
            wrong[name] = json!(0);
            assert_eq!(failure(&wrong, None).code, None, "{name}");
        }
    }
}
