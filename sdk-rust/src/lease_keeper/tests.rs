use super::*;
use crate::transport::endpoint::ConfiguredEndpoint;
use crate::transport::options::Options;

/// Returns a keeper whose tasks run on the runtime of the test.
fn keeper(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Arc<Keeper> {
    let endpoints = urls.into_iter().map(|url| ConfiguredEndpoint::parse(url.as_ref(), false).unwrap());
    let options = Options {
        endpoints: endpoints.collect(),
        runtime: Some(tokio::runtime::Handle::current()),
        ..Options::default()
    };
    Keeper::new(Connections::start(options).unwrap())
}

fn at(seconds: u64) -> BootInstant {
    BootInstant::from_nanos(seconds * 1_000_000_000)
}

#[tokio::test]
async fn s_13_a_late_renewal_at_another_member_is_followed_by_one_that_binds() {
    let keeper = keeper(["unix://store"]);
    for is_bound in [true, false] {
        let commands = mpsc::unbounded_channel().1;
        let mut stream = Stream::new(keeper.clone(), 0, is_bound, commands);
        let deadline = Arc::new(LeaseDeadline::new(7, Duration::from_secs(36_000), BootInstant::now()));
        stream.handle_command(Command::Add(deadline.clone()));
        stream.entries.get_mut(&7).unwrap().due = deadline.renewed() + interval(&deadline);
        // The connection whose silence caused the fallback no longer exists.
        stream.handle_event_from(1, ConnectionEvent::RenewedElsewhere(7));
        assert_eq!(stream.entries[&7].due <= BootInstant::now() + HURRY_INTERVAL, is_bound);
    }
}

#[test]
fn s_2b_a_connection_is_dead_after_a_third_of_the_ttl_without_a_response() {
    let deadline = Arc::new(LeaseDeadline::new(7, Duration::from_secs(9), at(0)));
    let mut entry = Entry {
        deadline,
        due: at(3),
        unanswered: VecDeque::new(),
        waiting_since: None,
        has_sent_fallback: false,
    };
    assert!(!entry.finds_dead(None, at(100)), "no keepalive was sent");
    entry.unanswered.extend([at(3), at(6)]);
    assert!(!entry.finds_dead(None, at(5)));
    assert!(entry.finds_dead(None, at(6)));
    assert!(entry.finds_dead(Some(at(2)), at(6)), "an earlier response does not count");
    assert!(!entry.finds_dead(Some(at(4)), at(6)), "responses for other leases count");
}

/// Returns a bound stream with lease 7, whose connection has sent a keepalive at `now` and received nothing.
fn silent_stream(keeper: &Arc<Keeper>, now: BootInstant) -> Stream {
    let commands = mpsc::unbounded_channel().1;
    let mut stream = Stream::new(keeper.clone(), 0, true, commands);
    stream.handle_command(Command::Add(Arc::new(LeaseDeadline::new(7, Duration::from_secs(36_000), now))));
    stream.beat(now);
    assert_eq!(stream.entries[&7].unanswered.len(), 1);
    stream
}

#[tokio::test]
async fn s_13_a_connection_that_breaks_before_its_first_response_causes_frequent_renewals() {
    let keeper = keeper(["unix://store"]);
    let now = BootInstant::now();
    let mut stream = silent_stream(&keeper, now);

    let status = Status::from_error(Box::new(std::io::Error::from(std::io::ErrorKind::BrokenPipe)));
    stream.handle_event(ConnectionEvent::Down { status: Some(status), login_error: None });
    assert!(stream.hurry_until >= now + HURRY_FOR);
}

#[tokio::test]
async fn s_13_the_frequent_renewals_go_to_other_members_while_the_connection_is_silent() {
    let keeper = keeper(["unix://store"]);
    let mut now = BootInstant::now();
    let mut stream = silent_stream(&keeper, now);
    stream.hurry_until = now + HURRY_FOR;
    stream.entries.get_mut(&7).unwrap().due = now + HURRY_INTERVAL;

    // Each fallback holds the deadline. None of them runs, because this test never yields.
    let holders = |stream: &Stream| Arc::strong_count(&stream.entries[&7].deadline);
    for _ in 0..3 {
        let before = holders(&stream);
        now = now + HURRY_INTERVAL;
        stream.beat(now);
        assert_eq!(holders(&stream), before + 1);
    }
}

#[tokio::test]
async fn s_13_rejections_during_an_election_do_not_slow_down_the_frequent_renewals() {
    for member_count in 1..=5 {
        let endpoints = (0..member_count).map(|number| format!("unix://member-{number}"));
        let keeper = keeper(endpoints);
        let mut stream = silent_stream(&keeper, BootInstant::now());
        stream.hurry_until = BootInstant::now() + Duration::from_secs(3600);

        for _ in 0..50 {
            let status = Status::unavailable("etcdserver: no leader");
            stream.handle_event(ConnectionEvent::Down { status: Some(status), login_error: None });
            let pause = stream.connect_at.since(BootInstant::now());
            assert!(pause * member_count <= HURRY_INTERVAL, "members={member_count} pause={pause:?}");
        }
    }
}
