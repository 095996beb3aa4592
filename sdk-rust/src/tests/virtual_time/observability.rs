//! The lines that an outage logs (C-15), and the requests that join a trace (C-16).

use std::fmt::{self, Write as _};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use super::{SECOND, run};
use crate::client::Client;
use crate::error::Error;
use crate::recipes::registry::Instance;
use crate::trace::TraceParent;
use crate::virtual_store::{self as store, Fault, outage};

/// Collects the warnings and errors of this thread.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN && metadata.target().starts_with("folkmoot")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
            "message" => write!(line, "{value:?}").unwrap(),
            name => write!(line, " {name}={value:?}").unwrap(),
        });
        self.0.lock().push(line);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// Returns the lines that a test logs, sorted.
fn logged(test: impl AsyncFnOnce(Client)) -> Vec<String> {
    // With a single subscriber, `tracing` caches the interest of whichever thread logs a line first.
    let _second = tracing::Dispatch::new(Lines::default());
    let lines = Lines::default();
    tracing::subscriber::with_default(lines.clone(), || run(5 * SECOND, test));

    let mut lines = lines.0.lock().clone();
    lines.sort();
    lines
}

fn assert_starts(lines: &[String], starts: &[&str]) {
    let is_each_expected = lines.iter().zip(starts).all(|(line, start)| line.starts_with(start));
    assert!(lines.len() == starts.len() && is_each_expected, "{lines:#?}");
}

/// Runs holders and waiters of several recipes on one client, through an outage.
async fn recipes_through(client: Client, fault: Fault, seconds: u32) {
    let _registration =
        client.registry("n").register(Instance::new("s", "h:1").id("a")).open().await.unwrap();
    let _guard = client.lock("m").await.unwrap();
    let work = async |_| std::future::pending::<Result<(), Error>>().await;
    let lead = || client.lead("e", &work);

    tokio::select! {
        _ = async { tokio::join!(lead(), lead(), client.lock("m")) } => panic!("the recipes have ended"),
        _ = client.every("j", "1h", |_| async { Ok::<_, Error>(()) }) => panic!("the job has ended"),
        () = async {
            sleep(SECOND).await;
            outage(fault, seconds * SECOND).await;
            sleep(60 * SECOND).await;
        } => {}
    }
}

#[test]
fn c_15_a_long_outage_logs_its_start_its_end_and_each_loss_by_name() {
    for fault in [Fault::Crash, Fault::Stall, Fault::Partition] {
        let lines = logged(async |client| Box::pin(recipes_through(client, fault, 120)).await);
        let expected = [
            "leadership lost name=\"e\"",
            "lock lost name=\"m\"",
            "session of the registration lost name=\"s/a\"",
            "store available again duration=",
            "store unavailable, retrying error=",
        ];
        assert_starts(&lines, &expected);

        let duration = lines[3].trim_start_matches(expected[3]).trim_end_matches('s');
        assert!((110.0..130.0).contains(&duration.parse::<f64>().unwrap()), "{duration}");
    }
}

#[test]
fn c_15_a_short_outage_logs_only_its_start_and_its_end() {
    let lines = logged(async |client| Box::pin(recipes_through(client, Fault::Crash, 4)).await);
    assert_starts(&lines, &["store available again", "store unavailable"]);
}

#[test]
fn c_15_a_broken_connection_logs_nothing() {
    assert_starts(&logged(async |client| Box::pin(recipes_through(client, Fault::Crash, 0)).await), &[]);
}

#[test]
fn c_15_a_failure_that_is_no_outage_is_logged_once() {
    let lines = logged(async |client| {
        let full = outage(Fault::Full, 60 * SECOND);
        let ((), guard) = tokio::join!(full, client.lock("m"));
        guard.unwrap().unlock().await.unwrap();
    });
    assert_starts(&lines, &["wait was interrupted, will retry"]);
    assert!(lines[0].ends_with("code=RESOURCE_EXHAUSTED name=\"m\""), "{lines:?}");
}

#[test]
fn c_16_the_requests_of_a_call_join_its_trace_and_background_work_does_not() {
    run(5 * SECOND, async |client| {
        let parent: TraceParent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse().unwrap();
        let traced = async {
            client.with_lock("m", |_| sleep(60 * SECOND)).await.unwrap();
            tokio::select! {
                _ = client.every("j", "1s", |_| async { Ok::<_, Error>(()) }) => panic!("the job has ended"),
                () = sleep(5 * SECOND) => {}
            }
        };
        parent.scope(traced).await;

        assert!(store::with(|store| store.calls.iter().any(|call| call == "LeaseKeepAlive")));
        assert_eq!(store::with(|store| store.traced_calls.join(" ")), "LeaseGrant Txn Txn LeaseRevoke");
    });
}
