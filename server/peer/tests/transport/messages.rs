//! Messages between members over loopback sockets.

use std::net::TcpListener;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::common::{Member, Proxy, Setup, TIMEOUT, connect_all};
use bytes::Bytes;
use folkmoot_core::types::MemberId;
use folkmoot_peer::{Event, Flow, PeerHandle, PeerListener, PeerMember, Refusal, SnapshotToSend};
use tokio::runtime::Handle;

fn numbered(number: u32, bytes: usize) -> Bytes {
    let mut message = number.to_le_bytes().to_vec();
    message.resize(bytes.max(4), number as u8);
    message.into()
}

#[tokio::test]
async fn messages_arrive_in_order_and_once() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    let mut c = Member::start(3);
    connect_all(&mut [&mut a, &mut b, &mut c]).await;
    let size = |number: u32| match number % 100 {
        0 => 300_000,
        1 => 3_000_000,
        n => n as usize * 50,
    };
    for number in 0..600 {
        a.handle.send(b.id, numbered(number, size(number)));
        c.handle.send(b.id, numbered(number, 10));
    }
    let mut next = [0_u32; 2];
    while next != [600, 600] {
        let (from, message) = b.message().await;
        let number = &mut next[usize::from(from == c.id)];
        let bytes = if from == c.id { 10 } else { size(*number) };
        assert!(message == numbered(*number, bytes), "from={from} number={number}");
        *number += 1;
    }
    b.handle.send(a.id, Bytes::new());
    assert_eq!(a.message().await, (b.id, Vec::new()));
    assert!(a.handle.connected(b.id).is_some() && a.handle.problem(b.id).is_none());
}

#[tokio::test]
async fn a_stopped_peer_is_reported_down_also_if_its_port_still_accepts() {
    for accepts in [false, true] {
        let mut a = Member::start(1);
        let b = Member::start(2);
        let proxy = Proxy::to(b.address).await;
        b.knows(&[a.as_peer()]);
        a.knows(&[if accepts { proxy.peer(&b) } else { b.as_peer() }]);
        a.connected(b.id).await;
        b.handle.shutdown().await;
        a.wait(|event| (*event == Event::Down { peer: b.id }).then_some(())).await;
    }
}

#[tokio::test]
async fn a_peer_that_restarts_without_refusing_a_connection_is_reported_down() {
    let setup = Setup::new(2);
    let listener = setup.listener.try_clone().unwrap();
    let mut a = Setup::new(1).change(|setup| setup.config.handshake_timeout = TIMEOUT).start();
    let mut b = setup.start();
    connect_all(&mut [&mut a, &mut b]).await;
    b.handle.shutdown().await;
    let b = Setup::at(2, listener).change(|setup| setup.me.generation = 2).start();
    a.wait(|event| (*event == Event::Down { peer: b.id }).then_some(())).await;
}

#[tokio::test]
async fn a_running_peer_is_not_reported_down_when_its_connection_breaks() {
    let mut a = Member::start(1);
    let b = Member::start(2);
    let proxy = Proxy::to(b.address).await;
    // Without a connection from the peer, only the probe shows that it runs.
    b.knows(&[PeerMember { urls: vec![], ..a.as_peer() }]);
    a.knows(&[proxy.peer(&b)]);
    for _ in 0..3 {
        a.wait(|event| {
            assert_ne!(*event, Event::Down { peer: b.id });
            matches!(event, Event::Connected { .. }).then_some(())
        })
        .await;
        // The cut lies within this message, beyond the bytes of any probe.
        proxy.wire.cut_at.store(proxy.wire.forwarded.load(Ordering::Relaxed) + 50_000, Ordering::Relaxed);
        a.handle.send(b.id, numbered(1, 100_000));
    }
}

#[tokio::test]
async fn a_peer_that_restarts_is_connected_again() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    connect_all(&mut [&mut a, &mut b]).await;
    b.handle.shutdown().await;
    a.disconnected(b.id).await;
    assert!(a.handle.connected(b.id).is_none());
    a.handle.send(b.id, numbered(1, 10));
    a.wait(|event| matches!(event, Event::Unreachable { .. }).then_some(())).await;
    let listener = TcpListener::bind(b.address).unwrap();
    let mut b = Setup::at(2, listener).change(|setup| setup.me.generation = 2).start();
    b.knows(&[a.as_peer()]);
    let generation = a
        .wait(|event| if let Event::Connected { generation, .. } = event { Some(*generation) } else { None })
        .await;
    assert_eq!(generation, 2);
    a.handle.send(b.id, numbered(2, 10));
    assert_eq!(b.message().await.1, numbered(2, 10), "dropped messages are not delivered later");
}

#[tokio::test]
async fn an_inbound_connection_from_a_peer_ends_the_dial_backoff() {
    let reserved = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = reserved.local_addr().unwrap();
    drop(reserved);
    let hours = Duration::from_secs(3600);
    let patient = |setup: &mut Setup| (setup.config.backoff_min, setup.config.backoff_max) = (hours, hours);
    let mut a = Setup::new(1).change(patient).start();
    a.knows(&[PeerMember { id: MemberId(2), urls: vec![format!("http://{address}")], disk_id: None }]);
    while a.handle.problem(MemberId(2)).is_none() {
        tokio::task::yield_now().await;
    }
    let b = Setup::at(2, TcpListener::bind(address).unwrap()).start();
    b.knows(&[a.as_peer()]);
    a.connected(b.id).await;
}

#[tokio::test]
async fn the_urls_of_a_peer_are_tried_in_turn() {
    let mut a = Member::start(1);
    let b = Member::start(2);
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let urls = vec!["nonsense".to_owned(), format!("http://{closed}"), b.url()];
    b.knows(&[a.as_peer()]);
    a.knows(&[PeerMember { urls, ..b.as_peer() }]);
    a.connected(b.id).await;
}

#[tokio::test]
async fn a_peer_without_a_usable_url_is_reported_with_the_reason() {
    let a = Member::start(1);
    a.knows(&[PeerMember { id: MemberId(2), urls: vec!["https://h:1".to_owned()], disk_id: None }]);
    let problem = loop {
        match a.handle.problem(MemberId(2)) {
            Some(problem) => break problem,
            None => tokio::task::yield_now().await,
        }
    };
    assert!(problem.contains("https"), "{problem}");
}

#[tokio::test]
async fn changed_urls_are_used() {
    let mut a = Member::start(1);
    let b = Member::start(2);
    b.knows(&[a.as_peer()]);
    a.knows(&[PeerMember { urls: vec!["http://127.0.0.1:1".to_owned()], ..b.as_peer() }]);
    while a.handle.problem(b.id).is_none() {
        tokio::task::yield_now().await;
    }
    a.knows(&[b.as_peer()]);
    a.connected(b.id).await;
}

#[tokio::test]
async fn a_silent_peer_is_noticed_within_the_read_timeout() {
    let quick = |setup: &mut Setup| {
        setup.config.ping_interval = Duration::from_millis(50);
        setup.config.read_timeout = Duration::from_millis(300);
    };
    let mut a = Setup::new(1).change(quick).start();
    let b = Setup::new(2).change(quick).start();
    let proxy = Proxy::to(b.address).await;
    b.knows(&[PeerMember { urls: vec![], ..a.as_peer() }]);
    a.knows(&[proxy.peer(&b)]);
    a.connected(b.id).await;
    proxy.wire.freeze(true);
    a.disconnected(b.id).await;
    proxy.wire.freeze(false);
    a.connected(b.id).await;
}

#[tokio::test]
async fn an_idle_connection_stays_open() {
    let quick = |setup: &mut Setup| {
        setup.config.ping_interval = Duration::from_millis(20);
        setup.config.read_timeout = Duration::from_secs(2);
    };
    let mut a = Setup::new(1).change(quick).start();
    let mut b = Setup::new(2).change(quick).start();
    connect_all(&mut [&mut a, &mut b]).await;
    // An idle connection must outlive several read timeouts, so this test has to wait for real time to pass.
    let nothing = tokio::time::timeout(Duration::from_secs(5), a.events.recv()).await;
    assert!(nothing.is_err(), "{nothing:?}");
}

#[tokio::test]
async fn round_trips_to_a_connected_peer_are_measured() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    connect_all(&mut [&mut a, &mut b]).await;
    let measured = async {
        loop {
            // Each round-trip time is returned only once.
            if let [round_trip, ..] = a.handle.take_round_trips(b.id)[..] {
                return round_trip;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let round_trip = tokio::time::timeout(TIMEOUT, measured).await.expect("is measured every second");
    assert!(!round_trip.is_zero() && round_trip < TIMEOUT);
    assert!(a.handle.take_round_trips(MemberId(99)).is_empty());
}

#[tokio::test]
async fn a_full_queue_drops_messages_and_throttles_unreachable_events() {
    let mut a = Setup::new(1)
        .change(|setup| {
            setup.config.frame_bytes_max = 1 << 20;
            setup.config.queue_bytes_max = 1 << 20;
            setup.config.queue_frames_max = 100;
        })
        .start();
    // Reads one message, then pauses for an hour.
    let stuck = |setup: &mut Setup| {
        setup.flow = || Flow::Pause;
        setup.config.pause = Duration::from_secs(3600);
    };
    let mut b = Setup::new(2).change(stuck).start();
    let mut c = Member::start(3);
    connect_all(&mut [&mut a, &mut b, &mut c]).await;
    let start = Instant::now();
    let mut reports = 0_u32;
    let mut number = 0;
    while reports < 3 {
        // These messages add up to far more than the socket buffers can hold.
        a.handle.send(b.id, numbered(number, 100_000));
        a.handle.send(c.id, numbered(number, 10));
        assert_eq!(c.message().await.1, numbered(number, 10), "a stuck peer must not block others");
        number += 1;
        while let Ok(event) = a.events.try_recv() {
            assert_eq!(event, Event::Unreachable { peer: b.id });
            reports += 1;
        }
    }
    assert!(start.elapsed() >= Duration::from_millis(200), "{:?}", start.elapsed());
    assert!(number > 10 && a.handle.connected(b.id).is_some());
}

#[tokio::test]
async fn pauses_slow_a_sender_down_and_lose_nothing() {
    let mut a = Member::start(1);
    let mut b = Setup::new(2).change(|setup| setup.flow = || Flow::Pause).start();
    connect_all(&mut [&mut a, &mut b]).await;
    for number in 0..200 {
        a.handle.send(b.id, numbered(number, 10));
    }
    for number in 0..200 {
        assert_eq!(b.message().await.1, numbered(number, 10));
    }
}

#[tokio::test]
async fn oversized_messages_and_messages_to_unknown_peers_are_dropped_and_reported() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    connect_all(&mut [&mut a, &mut b]).await;
    a.handle.send(MemberId(99), Bytes::new());
    assert_eq!(a.next().await, Event::Unreachable { peer: MemberId(99) });
    a.handle.send(b.id, vec![0; (64 << 20) + 1].into());
    assert_eq!(a.next().await, Event::Unreachable { peer: b.id });
    assert!(a.handle.connected(b.id).is_some());
}

#[tokio::test]
async fn a_frame_above_the_receivers_limit_closes_the_connection() {
    let mut a = Member::start(1);
    let mut b = Setup::new(2).change(|setup| setup.config.frame_bytes_max = 1 << 20).start();
    connect_all(&mut [&mut a, &mut b]).await;
    a.handle.send(b.id, vec![0; (1 << 20) + 1].into());
    a.disconnected(b.id).await;
    a.connected(b.id).await;
    a.handle.send(b.id, vec![1; 1 << 20].into());
    assert_eq!(b.message().await.1, vec![1; 1 << 20]);
}

#[tokio::test]
async fn corrupt_bytes_close_the_connection_and_are_never_delivered() {
    let eager = |setup: &mut Setup| setup.config.backoff_max = setup.config.backoff_min;
    let mut a = Setup::new(1).change(eager).start();
    let mut b = Member::start(2);
    let proxy = Proxy::to(b.address).await;
    b.knows(&[PeerMember { urls: vec![], ..a.as_peer() }]);
    a.knows(&[proxy.peer(&b)]);
    a.connected(b.id).await;
    for round in 0..30_u32 {
        let message = numbered(round, 200);
        let start = proxy.wire.forwarded.load(Ordering::Relaxed);
        // A ping may shift which byte is corrupted. That is fine: any corrupt byte must close the connection.
        proxy.wire.flip_at.store(start + u64::from(round) * 7, Ordering::Relaxed);
        a.handle.send(b.id, message.clone());
        a.disconnected(b.id).await;
        a.connected(b.id).await;
        a.handle.send(b.id, message.clone());
        assert_eq!(b.message().await.1, message);
    }
}

#[tokio::test]
async fn a_removed_member_is_notified_and_disconnected() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    let mut c = Member::start(3);
    connect_all(&mut [&mut a, &mut b, &mut c]).await;
    for member in [&a, &c] {
        member.handle.set_members(vec![a.as_peer(), c.as_peer()], &[b.id]);
    }
    let mut received = Vec::new();
    while received.len() < 2 {
        let by = b.wait(|event| if let Event::Removed { by } = event { Some(*by) } else { None }).await;
        assert!(!received.contains(&by), "duplicate removal notice");
        received.push(by);
    }
    a.disconnected(b.id).await;
    assert!(a.handle.connected(b.id).is_none());
    a.handle.send(c.id, numbered(1, 10));
    assert_eq!(c.message().await, (a.id, numbered(1, 10).to_vec()));
}

#[tokio::test]
async fn queued_messages_still_reach_a_removed_member() {
    // Together, they exceed the socket's buffer.
    const MESSAGES: u32 = 100;
    const MESSAGE_BYTES: usize = 100_000;
    // The drain outlasts the test's timeout, so only an empty queue can end the connection.
    let mut a = Setup::new(1).change(|setup| setup.config.drain_timeout = 2 * TIMEOUT).start();
    // A ping that meets a closed socket resets the connection.
    let mut b = Setup::new(2).change(|setup| setup.config.ping_interval = Duration::from_millis(1)).start();
    connect_all(&mut [&mut a, &mut b]).await;

    for number in 0..MESSAGES {
        a.handle.send(b.id, numbered(number, MESSAGE_BYTES));
    }
    a.handle.set_members(vec![], &[b.id]);

    for number in 0..MESSAGES {
        assert!(b.message().await.1 == numbered(number, MESSAGE_BYTES), "{number}");
    }
    a.disconnected(b.id).await;
}

#[tokio::test]
async fn a_peer_with_an_unexpected_disk_id_is_disconnected() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    b.knows(&[PeerMember { disk_id: None, ..a.as_peer() }]);
    a.knows(&[PeerMember { disk_id: None, ..b.as_peer() }]);
    a.connected(b.id).await;
    b.connected(a.id).await;
    a.knows(&[PeerMember { disk_id: Some(5), ..b.as_peer() }]);
    let refused = Refusal::DiskReplaced { expected: 5, found: 102 };
    let reported = Event::Refused { by: b.id, refusal: refused.clone() };
    a.wait(|event| (*event == reported).then_some(())).await;
    let reported = Event::Refused { by: a.id, refusal: refused };
    b.wait(|event| (*event == reported).then_some(())).await;
    assert!(a.handle.connected(b.id).is_none());
}

#[tokio::test]
async fn shutdown_ends_everything_within_a_second() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    connect_all(&mut [&mut a, &mut b]).await;
    a.knows(&[b.as_peer(), PeerMember { id: MemberId(9), urls: vec![a.url()], disk_id: None }]);
    let start = Instant::now();
    a.handle.shutdown().await;
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    b.disconnected(a.id).await;
    TcpListener::bind(a.address).expect("the port is free");
    // After shutdown the handle does nothing.
    a.handle.send(b.id, Bytes::new());
    a.handle.set_members(vec![], &[]);
    a.handle.shutdown().await;
}

/// The callback may call the handle; the only rule is that it must not block.
#[tokio::test]
async fn the_event_callback_may_call_the_handle() {
    let setup = Setup::new(1);
    let handle: Arc<OnceLock<PeerHandle>> = Arc::default();
    let (reported, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let inner = Arc::clone(&handle);
    let on_event = move |event: Event| {
        if let Some(handle) = inner.get() {
            handle.send(MemberId(8), Bytes::new());
            handle.set_members(vec![], &[]);
            handle.send_snapshot(
                MemberId(8),
                SnapshotToSend { id: 1, message: Bytes::new(), dir: "/".into(), rate_bytes_per_second: None },
            );
            let _ = reported.send(event);
        }
        Flow::Continue
    };
    let info = || unreachable!("cluster info is never requested");
    let listener = PeerListener { listener: setup.listener, acceptor: setup.acceptor };
    let started =
        PeerHandle::start(setup.config, setup.me, vec![listener], Handle::current(), on_event, info).unwrap();
    handle.set(started.clone()).unwrap();
    started.send(MemberId(9), Bytes::new());
    assert_eq!(reports.recv().await, Some(Event::Unreachable { peer: MemberId(9) }));
    assert!(matches!(reports.recv().await, Some(Event::SnapshotSent { .. })));
    while reports.recv().await != Some(Event::Unreachable { peer: MemberId(8) }) {}
    started.shutdown().await;
}
