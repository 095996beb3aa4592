//! Tests against members that follow the protocol, and members that violate it.

use std::sync::atomic::AtomicUsize;

use folkmoot_proto::etcdserverpb::PutRequest;
use futures_util::future::join_all;
use h2::Reason;
use h2::server::SendResponse;
use http::Response;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use super::super::status::{Fault, fault};
use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a request that the member received, and the handle for responding to it.
type Incoming = (Bytes, SendResponse<Bytes>);

fn channel(port: u16) -> UnaryChannel {
    let url: Uri = format!("http://127.0.0.1:{port}").parse().unwrap();
    UnaryChannel::new(&url, HttpConnector::new(), url.clone(), TIMEOUT)
}

/// Returns a channel to a member that handles each connection with `serve`.
async fn behind<F: Future<Output = ()> + Send + 'static>(
    serve: impl Fn(TcpStream) -> F + Send + 'static,
) -> UnaryChannel {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let channel = channel(listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(serve(socket));
        }
    });
    channel
}

/// Returns a channel to a member that speaks HTTP/2 and handles each request with `handler`.
async fn member<F: Future<Output = ()> + Send + 'static>(
    handler: impl Fn(Incoming) -> F + Clone + Send + Sync + 'static,
) -> UnaryChannel {
    behind(move |socket| {
        let handler = handler.clone();
        async move {
            let Ok(mut connection) = h2::server::handshake(socket).await else { return };
            while let Some(Ok((request, respond))) = connection.accept().await {
                let handler = handler.clone();
                tokio::spawn(async move {
                    if let Some(body) = whole(request.into_body()).await {
                        handler((body, respond)).await;
                    }
                });
            }
        }
    })
    .await
}

async fn whole(mut body: RecvStream) -> Option<Bytes> {
    let mut all = BytesMut::new();
    while let Some(piece) = body.data().await {
        let piece = piece.ok()?;
        let _ = body.flow_control().release_capacity(piece.len());
        all.extend_from_slice(&piece);
    }
    Some(all.freeze())
}

fn headers(fields: &[(&'static str, &'static str)]) -> HeaderMap {
    fields.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

/// Sends a response with `pieces` as its body chunks, followed by `trailers` if there are any.
fn send_response(
    mut respond: SendResponse<Bytes>,
    pieces: &[Bytes],
    trailers: &[(&'static str, &'static str)],
) {
    let mut body = respond.send_response(Response::new(()), false).unwrap();
    for piece in pieces {
        body.send_data(piece.clone(), false).unwrap();
    }
    match trailers {
        [] => body.send_data(Bytes::new(), true).unwrap(),
        _ => body.send_trailers(headers(trailers)).unwrap(),
    }
}

/// Answers with a status only.
fn refuse(mut respond: SendResponse<Bytes>, http: u16, fields: &[(&'static str, &'static str)]) {
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::from_u16(http).unwrap();
    *response.headers_mut() = headers(fields);
    respond.send_response(response, true).unwrap();
}

const FINE: &[(&str, &str)] = &[("grpc-status", "0")];

async fn echo((body, respond): Incoming) {
    send_response(respond, &[body], FINE);
}

fn request(value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() }
}

/// Returns whether the latest connection has ended.
fn is_over(channel: &UnaryChannel) -> bool {
    let latest = channel.latest.lock();
    let wire = latest.as_ref().and_then(Dialing::peek);
    matches!(wire, Some(Ok(wire)) if wire.is_over.load(Ordering::Acquire))
}

/// Sends a put to a member that echoes the request back.
async fn echo_put(channel: &UnaryChannel, request: &PutRequest) -> Result<PutRequest, Status> {
    let secret = ClientSecret::new(1);
    let call = channel.call(
        Method::Put,
        framed(request),
        &None,
        &secret,
        None,
        tokio::time::sleep(Duration::from_secs(60)),
    );
    call.await.expect("the call ends")
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_calls_get_their_own_responses() {
    let channel = member(echo).await;
    // Send more calls than the initial limit, which applies until the member announces its own.
    for round in 0..10 {
        let requests = (0..500).map(|n| request(format!("{round} {n}"))).collect::<Vec<_>>();
        let responses = join_all(requests.iter().map(|request| echo_put(&channel, request))).await;
        for (request, response) in requests.iter().zip(responses) {
            assert_eq!(response.unwrap(), *request);
        }
    }
}

#[tokio::test]
async fn a_message_above_the_flow_control_window_and_a_small_one_both_complete() {
    let channel = member(echo).await;
    let large = request(vec![7; 9 << 20]);
    let small = request("small");
    let (first, second) = tokio::join!(echo_put(&channel, &large), echo_put(&channel, &small));
    assert_eq!((first.unwrap(), second.unwrap()), (large, small));
}

#[tokio::test]
async fn a_response_in_one_byte_frames_is_reassembled() {
    let crumbs = |(body, respond): Incoming| async move {
        send_response(respond, &body.chunks(1).map(Bytes::copy_from_slice).collect::<Vec<_>>(), FINE);
    };
    let request = request("some value");
    assert_eq!(echo_put(&member(crumbs).await, &request).await.unwrap(), request);
}

#[tokio::test]
async fn an_error_status_is_returned_and_keeps_the_connection_open() {
    let connections = Arc::new(AtomicUsize::new(0));
    let counted = connections.clone();
    let channel = behind(move |socket| {
        counted.fetch_add(1, Ordering::SeqCst);
        async move {
            let mut connection = h2::server::handshake(socket).await.unwrap();
            while let Some(Ok((_, respond))) = connection.accept().await {
                let text = "etcdserver: mvcc: database space exceeded %E2%82%AC";
                refuse(respond, 200, &[("grpc-status", "8"), ("grpc-message", text)]);
            }
        }
    })
    .await;
    for _ in 0..3 {
        let status = echo_put(&channel, &request("")).await.unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.message(), "etcdserver: mvcc: database space exceeded €");
        assert_eq!(fault(&status), Fault::Refused);
    }
    assert_eq!(connections.load(Ordering::SeqCst), 1);
}

/// Makes a call to a member that responds using `behaviour`, and returns how the failure is classified.
async fn fault_of(behaviour: fn(Incoming)) -> Fault {
    let channel = member(move |incoming| async move { behaviour(incoming) }).await;
    fault(&echo_put(&channel, &request("value")).await.unwrap_err())
}

#[tokio::test]
async fn a_malformed_response_leaves_the_outcome_unknown() {
    let behaviours: [fn(Incoming); 9] = [
        |(body, respond)| send_response(respond, &[body], &[]),
        |(_, respond)| send_response(respond, &[], FINE),
        |(body, respond)| send_response(respond, &[body.slice(..3)], FINE),
        |(body, respond)| send_response(respond, &[body.slice(..body.len() - 1)], FINE),
        |(body, respond)| send_response(respond, &[body.clone(), body], FINE),
        |(body, respond)| send_response(respond, &[Bytes::from_static(b"\x01"), body.slice(1..)], FINE),
        |(_, respond)| send_response(respond, &[Bytes::from_static(b"\0\0\0\0\x01\xff")], FINE),
        |(_, mut respond)| respond.send_reset(Reason::INTERNAL_ERROR),
        |(_, respond)| refuse(respond, 503, &[]),
    ];
    for (number, behaviour) in behaviours.into_iter().enumerate() {
        let fault = fault_of(behaviour).await;
        assert!(matches!(fault, Fault::Broken | Fault::Ambiguous), "{number}: {fault:?}");
    }
}

#[tokio::test]
async fn status_details_with_invalid_base64_are_ignored() {
    let behaviour: fn(Incoming) = |(_, respond)| {
        refuse(respond, 200, &[("grpc-status", "3"), ("grpc-status-details-bin", "?!")]);
    };
    assert_eq!(fault_of(behaviour).await, Fault::Refused);
}

#[tokio::test]
async fn a_refused_stream_counts_as_not_sent() {
    assert_eq!(fault_of(|(_, mut respond)| respond.send_reset(Reason::REFUSED_STREAM)).await, Fault::NotSent);
}

#[tokio::test]
async fn a_call_to_an_unreachable_member_counts_as_not_sent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    drop(listener);
    let channel = channel(port);
    let request = request("");
    for response in join_all((0..20).map(|_| echo_put(&channel, &request))).await {
        let status = response.unwrap_err();
        assert_eq!(fault(&status), Fault::NotSent);
        assert!(super::super::status::error(status, "n").message().contains("refused"));
    }
}

#[tokio::test]
async fn a_lost_connection_fails_its_calls_and_the_next_call_reconnects() {
    let lose = Arc::new(Notify::new());
    let calls = Arc::new(AtomicUsize::new(0));
    let lost = lose.clone();
    let counted = calls.clone();
    let channel = behind(move |socket| {
        let lost = lost.clone();
        let counted = counted.clone();
        async move {
            let mut connection = h2::server::handshake(socket).await.unwrap();
            let mut open = Vec::new();
            loop {
                tokio::select! {
                    Some(Ok((_, respond))) = connection.accept() => {
                        open.push(respond);
                        // Leave the calls on the first connection unanswered, and answer the next call.
                        if counted.fetch_add(1, Ordering::SeqCst) == 10 {
                            send_response(open.pop().unwrap(), &[framed(&request("late"))], FINE);
                        }
                    }
                    () = lost.notified() => return,
                }
            }
        }
    })
    .await;
    let request = request("");
    let open = join_all((0..10).map(|_| echo_put(&channel, &request)));
    let lose = async {
        while calls.load(Ordering::SeqCst) < 10 {
            tokio::task::yield_now().await;
        }
        lose.notify_one();
    };
    for response in tokio::join!(open, lose).0 {
        assert_eq!(fault(&response.unwrap_err()), Fault::Broken);
    }
    assert_eq!(echo_put(&channel, &request).await.unwrap().value, "late");
}

#[tokio::test]
async fn queued_calls_are_sent_on_the_next_connection_after_a_connection_loss() {
    const AT_ONCE: usize = 5;
    let lose = Arc::new(Notify::new());
    let connections = Arc::new(AtomicUsize::new(0));
    let open = Arc::new(AtomicUsize::new(0));
    let lost = lose.clone();
    let counted = connections.clone();
    let opened = open.clone();
    let channel = behind(move |socket| {
        let lost = lost.clone();
        let opened = opened.clone();
        let is_first = counted.fetch_add(1, Ordering::SeqCst) == 0;
        async move {
            let mut builder = h2::server::Builder::new();
            let mut connection =
                builder.max_concurrent_streams(AT_ONCE as u32).handshake(socket).await.unwrap();
            let mut is_known = false;
            let mut open = Vec::new();
            loop {
                let respond = tokio::select! {
                    Some(Ok((_, respond))) = connection.accept() => respond,
                    () = lost.notified() => return,
                };
                // Answer the first call, so that the client receives the member's concurrency limit.
                if !is_first || !is_known {
                    is_known = true;
                    send_response(respond, &[framed(&request("fine"))], FINE);
                } else {
                    open.push(respond);
                    opened.store(open.len(), Ordering::SeqCst);
                }
            }
        }
    })
    .await;
    echo_put(&channel, &request("")).await.unwrap();
    let request = request("");
    let full = async || {
        while open.load(Ordering::SeqCst) < AT_ONCE {
            tokio::task::yield_now().await;
        }
    };
    let first = join_all((0..AT_ONCE).map(|_| echo_put(&channel, &request)));
    let rest = async {
        full().await;
        join_all((0..100).map(|_| echo_put(&channel, &request))).await
    };
    let end = async {
        full().await;
        // Give the remaining calls a chance to queue for a permit.
        tokio::task::yield_now().await;
        lose.notify_one();
    };
    let (first, rest, ()) = tokio::join!(first, rest, end);
    assert!(first.iter().all(|response| matches!(response, Err(status) if fault(status) == Fault::Broken)));
    let lost = rest.iter().filter_map(|response| response.as_ref().err()).collect::<Vec<_>>();
    assert!(lost.iter().all(|status| fault(status) == Fault::Broken));
    // One queued call may have raced with the connection loss.
    assert!(lost.len() <= 1, "{}", lost.len());
    assert_eq!(connections.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn after_goaway_open_calls_finish_and_new_calls_use_a_new_connection() {
    let connections = Arc::new(AtomicUsize::new(0));
    let counted = connections.clone();
    let channel = behind(move |socket| {
        let number = counted.fetch_add(1, Ordering::SeqCst);
        async move {
            let mut connection = h2::server::handshake(socket).await.unwrap();
            while let Some(Ok((_, respond))) = connection.accept().await {
                connection.graceful_shutdown();
                send_response(respond, &[framed(&request(number.to_string()))], FINE);
            }
        }
    })
    .await;
    for number in 0..20 {
        assert_eq!(echo_put(&channel, &request("")).await.unwrap().value, number.to_string());
        // Waits until the GOAWAY frame has arrived.
        while !is_over(&channel) {
            tokio::task::yield_now().await;
        }
    }
    assert_eq!(connections.load(Ordering::SeqCst), 20);
}

#[tokio::test]
async fn a_call_to_a_non_http2_server_fails() {
    // The server sends: nothing, HTTP/1.1, SETTINGS on a non-zero stream, an oversized frame, a server push.
    let words: [&[u8]; 5] = [
        b"",
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        b"\0\0\0\x04\0\0\0\0\x01",
        b"\xff\xff\xff\x04\0\0\0\0\0",
        b"\0\0\0\x04\0\0\0\0\0\0\0\x04\x05\x04\0\0\0\x01\0\0\0\x02",
    ];
    for words in words {
        let channel = behind(move |mut socket| async move {
            socket.write_all(words).await.unwrap();
            if !words.is_empty() {
                // Keeps the connection open until the client closes it.
                let _ = socket.read_to_end(&mut Vec::new()).await;
            }
        })
        .await;
        let status = echo_put(&channel, &request("")).await.unwrap_err();
        assert!(matches!(fault(&status), Fault::Broken | Fault::NotSent), "{words:?}: {status:?}");
    }
}

#[tokio::test]
async fn a_dropped_call_resets_its_stream() {
    let permits = Arc::new(Notify::new());
    let was_reset = Arc::new(Notify::new());
    let on_request = permits.clone();
    let on_reset = was_reset.clone();
    let channel = member(move |(_, mut respond)| {
        let on_request = on_request.clone();
        let on_reset = on_reset.clone();
        async move {
            on_request.notify_one();
            let reason = poll_fn(|cx| respond.poll_reset(cx)).await.unwrap();
            assert_eq!(reason, Reason::CANCEL);
            on_reset.notify_one();
        }
    })
    .await;
    let request = request("");
    tokio::select! {
        response = echo_put(&channel, &request) => panic!("{response:?}"),
        () = permits.notified() => {}
    }
    tokio::time::timeout(Duration::from_secs(60), was_reset.notified()).await.expect("the stream is reset");
}

#[tokio::test]
async fn the_connection_to_an_unresponsive_member_is_closed() {
    let channel = behind(|mut socket| async move {
        let empty_settings = b"\0\0\0\x04\0\0\0\0\0";
        tokio::io::AsyncWriteExt::write_all(&mut socket, empty_settings).await.unwrap();
        let _ = socket.read_to_end(&mut Vec::new()).await;
    })
    .await;
    channel.connection().await.unwrap();
    let status = echo_put(&channel, &request("")).await.unwrap_err();
    assert_eq!(fault(&status), Fault::Broken);
}

/// Returns a channel to a member that accepts two concurrent calls, and answers one call per permit added to `permits`.
async fn slow_member(permits: Arc<Semaphore>) -> UnaryChannel {
    behind(move |socket| {
        let permits = permits.clone();
        async move {
            let mut builder = h2::server::Builder::new();
            let mut connection = builder.max_concurrent_streams(2).handshake(socket).await.unwrap();
            while let Some(Ok((_, respond))) = connection.accept().await {
                let permits = permits.clone();
                tokio::spawn(async move {
                    permits.acquire().await.unwrap().forget();
                    send_response(respond, &[framed(&request(""))], FINE);
                });
            }
        }
    })
    .await
}

#[tokio::test]
async fn an_unpolled_call_does_not_block_other_calls() {
    let permits = Arc::new(Semaphore::new(1));
    let channel = slow_member(permits.clone()).await;
    let request = request("");
    // This call ensures that the client has received the member's concurrency limit.
    echo_put(&channel, &request).await.unwrap();
    let mut open = Box::pin(join_all((0..2).map(|_| echo_put(&channel, &request))));
    assert!((&mut open).now_or_never().is_none());
    let mut left = Box::pin(echo_put(&channel, &request));
    assert!((&mut left).now_or_never().is_none(), "the call waits for a permit");
    permits.add_permits(10);
    open.await;
    for _ in 0..5 {
        echo_put(&channel, &request).await.unwrap();
    }
    left.await.unwrap();
}

#[tokio::test]
async fn a_timed_out_call_reports_whether_it_was_sent() {
    let permits = Arc::new(Semaphore::new(1));
    let channel = slow_member(permits).await;
    let request = request("");
    echo_put(&channel, &request).await.unwrap();
    let secret = ClientSecret::new(1);
    let call = |ms| {
        channel.call::<PutRequest>(
            Method::Put,
            framed(&request),
            &None,
            &secret,
            None,
            tokio::time::sleep(Duration::from_millis(ms)),
        )
    };
    // The third call times out while the first two still hold both permits, so it is never sent.
    let mut open = Box::pin(join_all([call(1000), call(1000)]));
    assert!((&mut open).now_or_never().is_none());
    let third = call(100).await;
    let was_sent = open.await.into_iter().chain([third]).map(|response| response.unwrap_err().was_sent);
    assert_eq!(was_sent.collect::<Vec<_>>(), [true, true, false]);
}

#[tokio::test]
async fn a_call_to_a_member_that_has_never_responded_is_not_sent() {
    let paused = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let channel = channel(paused.local_addr().unwrap().port());
    let give_up = tokio::time::sleep(Duration::from_millis(200));

    let secret = ClientSecret::new(1);
    let response =
        channel.call::<PutRequest>(Method::Put, framed(&request("")), &None, &secret, None, give_up).await;

    assert_eq!(response.unwrap_err(), TimedOut { was_sent: false });
}

#[tokio::test]
async fn a_connection_that_ends_before_its_first_call_counts_as_accepted() {
    let (socket, _member) = tokio::io::duplex(4096);
    let wire = Http2Connection::new(h2::client::handshake(socket).await.unwrap().0);
    wire.end();
    let status = failed(Arc::new(ConnectError(wire.permit().await.unwrap_err())));
    assert!(crate::transport::status::was_connected(&status));
}
