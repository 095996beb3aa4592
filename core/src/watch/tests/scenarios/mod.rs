//! Runs watch hub scenarios from text files. Each file lists commands and the responses (frames) that clients should
//! receive.
//!
//! Lines starting with `>` are commands, and lines starting with `#` are comments. All other lines are the expected
//! output. To record a scenario, write its commands and copy the text that the failing test prints. The commands:
//!
//! ```text
//! > config outbox=BYTES fragment=BYTES revisions=N ring=BYTES     (first)
//! > txn put KEY VALUE [LEASE]; del KEY; …                         one revision; VALUE may be x*COUNT
//! > open STREAM | close STREAM | cancel STREAM ID | progress STREAM
//! > create STREAM KEY [END] [start=R] [id=N] [prev] [notify] [fragment] [filter=N…] [denied=TEXT]
//! > stored R | compact R
//! > apart put …          like txn, but the hub gets the revision only with the next snapshot
//! > snapshot R           installs the state of the store, which is at revision R
//! > tick SECONDS
//! > read STREAM          takes all frames and reports them as sent, until the hub has no more
//! > take STREAM          takes the frames that are queued now, without reporting them as sent
//! > sent STREAM          reports all taken frames as sent
//! ```

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::model::{Change, Store};
use crate::event::EventKind;
use crate::types::{Instant64, KeyValue, LeaseId};
use crate::watch::{CreateRequest, Hub, HubConfig, StreamId, WatchFrame};

struct Scenario {
    store: Arc<Store>,
    hub: Hub,
    now: Instant64,
    /// Size of the frames that `take` took and `sent` has not reported yet, in bytes.
    taken: usize,
    output: String,
}

fn number<T: std::str::FromStr>(word: &str) -> T {
    word.parse().unwrap_or_else(|_| panic!("not a number: {word}"))
}

fn bytes(word: &str) -> Bytes {
    if let Some((byte, count)) = word.split_once('*') {
        return Bytes::from(byte.repeat(number(count)));
    }
    Bytes::from(word.replace("\\0", "\0"))
}

fn text(bytes: &Bytes) -> String {
    if bytes.len() > 40 {
        return format!("<{} bytes>", bytes.len());
    }
    bytes.escape_ascii().to_string()
}

fn changes(words: &str) -> Vec<Change> {
    let change = |part: &str| match part.split_whitespace().collect::<Vec<_>>()[..] {
        ["put", key, value] => Change::Put(bytes(key), bytes(value), None),
        ["put", key, value, lease] => {
            Change::Put(bytes(key), bytes(value), LeaseId::from_wire(number(lease)))
        }
        ["del", key] => Change::Delete(bytes(key)),
        _ => panic!("not a change: {part}"),
    };
    words.split(';').map(change).collect()
}

fn kv(kv: &KeyValue) -> String {
    let mut out = format!("{}={} mod={}", text(&kv.key), text(&kv.value), kv.mod_revision);
    if kv.version > 0 {
        write!(out, " create={} version={}", kv.create_revision, kv.version).unwrap();
    }
    if let Some(lease) = kv.lease {
        write!(out, " lease={}", lease.get()).unwrap();
    }
    out
}

fn line(frame: &WatchFrame) -> String {
    let mut out = format!("watch={} revision={}", frame.watch_id, frame.revision);
    for (flag, name) in
        [(frame.created, " created"), (frame.canceled, " canceled"), (frame.fragment, " fragment")]
    {
        out += if flag { name } else { "" };
    }
    if frame.compact_revision != 0 {
        write!(out, " compact_revision={}", frame.compact_revision).unwrap();
    }
    if !frame.cancel_reason.is_empty() {
        write!(out, " reason={:?}", frame.cancel_reason).unwrap();
    }
    for (event, prev) in frame.events() {
        let kind = match event.kind {
            EventKind::Put => "PUT",
            EventKind::Delete => "DELETE",
        };
        write!(out, "\n  {kind} {}", kv(&event.kv)).unwrap();
        if let Some(prev) = prev {
            write!(out, " (was {})", kv(prev)).unwrap();
        }
    }
    out
}

impl Scenario {
    fn new(config: HubConfig) -> Self {
        let store = Arc::new(Store::default());
        let hub = Hub::new(config, store.clone(), 1, -1);
        Self { store, hub, now: Instant64(0), taken: 0, output: String::new() }
    }

    fn create(&mut self, words: &[&str]) {
        let mut request = CreateRequest { key: bytes(words[1]), ..CreateRequest::default() };
        let mut denied = None;
        for word in &words[2..] {
            match word.split_once('=') {
                Some(("start", revision)) => request.start_revision = number(revision),
                Some(("id", id)) => request.watch_id = number(id),
                Some(("filter", kind)) => request.filters.push(number(kind)),
                Some(("denied", reason)) => denied = Some(reason.replace('_', " ")),
                _ if *word == "prev" => request.prev_kv = true,
                _ if *word == "notify" => request.progress_notify = true,
                _ if *word == "fragment" => request.fragment = true,
                _ => request.range_end = bytes(word),
            }
        }
        if request.key == "\"\"" {
            request.key = Bytes::new();
        }
        self.hub.create(StreamId(number(words[0])), request, denied);
    }

    fn show(&mut self, frames: &[WatchFrame]) {
        for frame in frames {
            writeln!(self.output, "{}", line(frame)).unwrap();
        }
    }

    fn read(&mut self, stream: StreamId) {
        loop {
            while self.hub.work(1 << 20).unwrap() {}
            let frames = self.hub.next_frames(stream, usize::MAX);
            if frames.is_empty() {
                break;
            }
            self.show(&frames);
            self.hub.sent(stream, frames.iter().map(WatchFrame::size_bytes).sum());
        }
    }

    fn command(&mut self, command: &str) {
        let (name, rest) = command.split_once(' ').expect("a command and its arguments");
        let words: Vec<_> = rest.split_whitespace().collect();
        let stream = || StreamId(number(words[0]));
        match name {
            "txn" => {
                let batch = self.store.apply(changes(rest), false).expect("something changes");
                self.hub.publish(batch).unwrap();
            }
            "apart" => {
                self.store.apply(changes(rest), false).expect("something changes");
            }
            "snapshot" => {
                assert_eq!(self.store.revision(), number::<i64>(rest));
                self.store.set_stored(self.store.revision());
                self.hub.reset(self.store.revision(), self.store.compact_revision());
            }
            "stored" => {
                self.store.set_stored(number(rest));
                self.hub.stored(number(rest));
            }
            "compact" => {
                self.store.compact(number(rest));
                self.hub.compacted(number(rest));
            }
            "tick" => {
                self.now = self.now.after(Duration::from_secs(number(rest)));
                self.hub.tick(self.now);
            }
            "open" => self.hub.open_stream(stream(), 0, self.now),
            "close" => self.hub.close_stream(stream()),
            "create" => self.create(&words),
            "cancel" => self.hub.cancel(stream(), number(words[1])),
            "progress" => self.hub.progress_request(stream()),
            "read" => self.read(stream()),
            "take" => {
                let frames = self.hub.next_frames(stream(), usize::MAX);
                self.taken += frames.iter().map(WatchFrame::size_bytes).sum::<usize>();
                self.show(&frames);
            }
            "sent" => {
                self.hub.sent(stream(), self.taken);
                self.taken = 0;
            }
            _ => panic!("no such command: {command}"),
        }
    }
}

fn configure(words: &str) -> HubConfig {
    let mut config = HubConfig { progress_interval: Duration::from_secs(10), ..HubConfig::default() };
    for word in words.split_whitespace() {
        match word.split_once('=').expect("name=value") {
            ("outbox", bytes) => config.outbox_bytes = number(bytes),
            ("fragment", bytes) => config.fragment_bytes = number(bytes),
            ("revisions", count) => config.catch_up_revisions = number(count),
            ("ring", bytes) => config.ring_bytes = number(bytes),
            _ => panic!("no such setting: {word}"),
        }
    }
    config
}

fn run_scenario(name: &str, text: &str) {
    let mut scenario = Scenario::new(configure(""));
    for line in text.lines() {
        let Some(command) = line.strip_prefix("> ") else {
            if line.starts_with('#') || line.is_empty() {
                writeln!(scenario.output, "{line}").unwrap();
            }
            continue;
        };
        writeln!(scenario.output, "{line}").unwrap();
        match command.strip_prefix("config ") {
            Some(words) => scenario = Scenario { output: scenario.output, ..Scenario::new(configure(words)) },
            None => scenario.command(command),
        }
    }
    assert!(scenario.output == text, "unexpected output of {name}:\n{}", scenario.output);
}

macro_rules! stories {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            run_scenario(stringify!($name), include_str!(concat!(stringify!($name), ".txt")));
        })*
    };
}

stories! {
    a_create_is_checked_in_order_and_confirmed_first
    a_watch_starts_at_the_requested_revision
    compaction_cancels_a_watch_behind_the_compact_revision
    events_have_the_same_fields_as_in_etcd
    large_responses_are_split_only_on_request
    a_slow_stream_loses_nothing
    progress_is_sent_only_to_synced_watchers
    a_snapshot_does_not_rewind_a_watch
}
