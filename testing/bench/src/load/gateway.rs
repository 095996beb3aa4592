//! Puts and reads through the JSON gateway, over HTTP/1.1 with keep-alive.
//!
//! The HTTP client is kept minimal so that it takes little CPU from the server. It only handles responses that have a
//! `Content-Length`.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use memchr::memmem::find;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::payload::{KEY_PREFIX, key};
use crate::wire::{CallError, dial};

/// End of a request, after the key.
const TAIL: &str = "\"}";

/// A connection that repeats one call with different keys.
#[derive(Debug)]
pub struct Client {
    socket: TcpStream,
    request: String,
    /// Position of the key in the request. All keys have the same length.
    key_at: usize,
    response: Vec<u8>,
    /// Field that each response must contain.
    expected: &'static str,
}

impl Client {
    /// Opens a connection that sends puts of `value`, or linearizable reads if `value` is `None`.
    pub async fn connect(endpoint: &str, value: Option<&[u8]>) -> Result<Self, CallError> {
        let (method, fields, expected) = match value {
            Some(value) => ("put", format!(r#""value":"{}","#, BASE64_STANDARD.encode(value)), "revision"),
            None => ("range", String::new(), "value"),
        };
        let body = format!(r#"{{{fields}"key":""#);
        let length = body.len() + BASE64_STANDARD.encode(key(KEY_PREFIX, 0)).len() + TAIL.len();
        let request = format!(
            "POST /v3/kv/{method} HTTP/1.1\r\nHost: {endpoint}\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        );
        let socket = dial(endpoint).await?;
        Ok(Self { socket, key_at: request.len(), request, response: Vec::new(), expected })
    }

    /// Sends the call for the key with this number, and checks the response.
    pub async fn call(&mut self, number: u64) -> Result<(), CallError> {
        self.request.truncate(self.key_at);
        BASE64_STANDARD.encode_string(key(KEY_PREFIX, number), &mut self.request);
        self.request.push_str(TAIL);
        self.socket.write_all(self.request.as_bytes()).await?;
        self.response.clear();
        while !is_complete(&self.response)? {
            if self.socket.read_buf(&mut self.response).await? == 0 {
                return Err(CallError::Transport("the server closed the connection".into()));
            }
        }
        if self.response.starts_with(b"HTTP/1.1 200")
            && find(&self.response, self.expected.as_bytes()).is_some()
        {
            return Ok(());
        }
        Err(CallError::InvalidResponse(self.response.escape_ascii().to_string()))
    }
}

/// Returns whether the head and the whole body of a response have arrived.
fn is_complete(response: &[u8]) -> Result<bool, CallError> {
    const GAP: &[u8] = b"\r\n\r\n";
    const NAME: &str = "content-length:";
    let Some(head_bytes) = find(response, GAP) else { return Ok(false) };
    let length = str::from_utf8(&response[..head_bytes]).unwrap_or_default().lines().find_map(|line| {
        let (name, value) = line.split_at_checked(NAME.len())?;
        name.eq_ignore_ascii_case(NAME).then_some(value)?.trim().parse::<usize>().ok()
    });
    let length = length.ok_or_else(|| CallError::Transport("response has no content length".into()))?;
    Ok(response.len() - head_bytes - GAP.len() >= length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_complete_with_the_last_byte_of_its_body() {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nVary: Origin\r\n\r\n{}";
        for end in 0..=response.len() {
            assert_eq!(is_complete(&response[..end]).unwrap(), end == response.len());
        }
        assert!(is_complete(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").is_err());
    }
}
