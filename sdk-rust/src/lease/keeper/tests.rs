use super::*;

fn at(seconds: u64) -> BootInstant {
    BootInstant::from_nanos(seconds * 1_000_000_000)
}

#[tokio::test]
async fn s_13_a_late_renewal_at_another_member_is_followed_by_one_that_binds() {
    let builder = crate::Client::builder().endpoints(["unix://store"]).ignore_environment();
    let client = builder.on_current_runtime().connect_lazy().unwrap();
    for is_bound in [true, false] {
        let commands = mpsc::unbounded_channel().1;
        let mut stream = Stream::new(client.connections().unwrap(), 0, is_bound, commands);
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
    let mut entry =
        Entry { deadline, due: at(3), unanswered: VecDeque::new(), waiting_since: None, repeated: false };
    assert!(!entry.finds_dead(None, at(100)), "no keepalive was sent");
    entry.unanswered.extend([at(3), at(6)]);
    assert!(!entry.finds_dead(None, at(5)));
    assert!(entry.finds_dead(None, at(6)));
    assert!(entry.finds_dead(Some(at(2)), at(6)), "an earlier response does not count");
    assert!(!entry.finds_dead(Some(at(4)), at(6)), "responses for other leases count");
}
