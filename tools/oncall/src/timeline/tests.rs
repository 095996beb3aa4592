//! Tests of the parts without I/O: changes go in, and sentences come out.

use bytes::Bytes;
use folkmoot_client::Keys;
use folkmoot_client::unstable::{KeyChange, MemberEvent, RevisionMeta};
use proptest::prelude::*;
use serde_json::json;

use super::lookups::Lookups;
use super::members::Merger;
use super::recipes::{RECIPES_MAX, Recipes};
use super::selection::Selection;
use super::{Event, EventKind, Newest, translate};
use crate::scope::Scope;
use crate::subject::{Subject, SubjectKind};

const INSTANCE: &str = "services/prod/web/a";
const REVISION: i64 = 7;
const LEASE: i64 = 0xab;

fn change(key: &str, previous: Option<&str>, value: Option<&str>) -> KeyChange {
    let bytes = |text: &str| Bytes::from(text.to_owned());
    KeyChange {
        key: bytes(key),
        revision: REVISION,
        create_revision: if previous.is_some() { 1 } else { REVISION },
        lease: LEASE,
        value: value.map(bytes),
        previous: previous.map(bytes),
        is_truncated: false,
        revision_meta: RevisionMeta {
            time_ms: Some(1000),
            address: "10.0.0.7".to_owned(),
            ..RevisionMeta::default()
        },
    }
}

fn create(key: &str, value: &str) -> KeyChange {
    change(key, None, Some(value))
}

fn delete(key: &str, previous: &str) -> KeyChange {
    change(key, Some(previous), None)
}

fn expire(key: &str, previous: &str) -> KeyChange {
    let revision_meta = RevisionMeta { time_ms: Some(1000), is_expiry: true, ..RevisionMeta::default() };
    KeyChange { revision_meta, ..delete(key, previous) }
}

fn instance(health: &str, reason: &str) -> String {
    json!({"Addr": "10.0.0.7:80", "Metadata": {"health": health, "reason": reason}}).to_string()
}

fn run(state: &str, error: Option<&str>) -> String {
    let record = json!({
        "schedule": "1s", "tick_ms": 0, "attempt": 1, "runner": "host:1", "state": state, "error": error,
        "started_ms": 0, "ended_ms": 1500,
    });
    record.to_string()
}

fn report(phase: &str, rejection: Option<&str>) -> String {
    let report = json!({
        "id": "r1", "labels": {}, "process": "host:1", "release": 13, "revision": 5, "rejection": rejection,
        "phase": phase,
    });
    report.to_string()
}

struct Timeline {
    selection: Selection,
    recipes: Recipes,
    lookups: Lookups,
}

impl Timeline {
    fn new(scope: &Scope, selector: Option<&str>) -> Self {
        let selection = Selection::new(scope, selector);
        let mut timeline = Self { selection, recipes: Recipes::default(), lookups: Lookups::default() };
        timeline.lookups.candidates.insert(("boss/ab".into(), REVISION), "host-a".to_owned());
        timeline
            .events(&[create(".folkmoot/recipes/bill/job", ""), create(".folkmoot/recipes/mail/queue", "")]);
        timeline
    }

    fn of_all() -> Self {
        Self::new(&Scope::all(), None)
    }

    fn events(&mut self, changes: &[KeyChange]) -> Vec<Event> {
        translate::revision(&self.selection, &mut self.recipes, &self.lookups, changes)
    }

    /// Returns the sentences of one revision, the bad ones after `!`.
    fn text(&mut self, changes: &[KeyChange]) -> String {
        let line = |event: &Event| format!("{}{}", if event.is_bad { "! " } else { "" }, event.text);
        self.events(changes).iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

#[test]
fn a_host_has_its_own_events_and_a_lost_instance_names_it() {
    const HOST: &str = "services/prod.nodes/n1/agent";
    let up = json!({"Addr": "10.0.0.7:80", "Metadata": {"health": "UP", "node": "n1"}}).to_string();
    let stopped = up.replace("UP", "DRAINING");

    for (change, text) in [
        (create(HOST, &up), "Host prod/n1 joined, and is UP."),
        (change(HOST, Some(&up), Some(&up)), ""),
        (change(HOST, Some(&up), Some(&instance("DOWN", "disk"))), "! Host prod/n1 is now DOWN: disk."),
        (change(HOST, Some(&up), Some(&stopped)), "The agent of host prod/n1 stopped."),
        (expire(HOST, &stopped), "Host prod/n1 left."),
        (expire(HOST, &up), "! The agent of host prod/n1 crashed or was cut off (its lease expired)."),
    ] {
        let changes = [change];
        assert_eq!(Timeline::new(&Scope::all(), Some("host:prod/n1")).text(&changes), text);
        assert_eq!(Timeline::new(&Scope::all(), Some("service:")).text(&changes), "");
    }

    let lost = Timeline::of_all().text(&[expire(INSTANCE, &up)]);
    assert_eq!(lost, "! Instance a of service prod/web was lost with its agent on host n1.");
}

#[test]
fn a_quick_restart_is_a_crash_and_a_change_of_workers_is_no_event() {
    let record = |incarnation: &str, health: &str, workers: &[&str]| {
        let fields = json!({"incarnation": incarnation, "health": health, "workers": workers});
        json!({"Addr": "h:80", "Metadata": fields}).to_string()
    };
    let new = record("B", "UP", &["x ab 2@ up"]);
    let dead = ["w 7 1@ up"];

    for (old, kinds) in [
        (record("A", "UP", &dead), &[EventKind::InstanceLost, EventKind::InstanceRegistered][..]),
        (record("A", "DRAINING", &dead), &[EventKind::InstanceRegistered]),
        (record("A", "UP", &dead).replace(":80", ":81"), &[EventKind::InstanceRegistered]),
        (record("A", "UP", &[]), &[EventKind::InstanceRegistered]),
        (record("B", "UP", &dead), &[]),
    ] {
        let events = Timeline::of_all().events(&[change(INSTANCE, Some(&old), Some(&new))]);
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.kind)), kinds, "{old}");
    }

    let drain = create(".folkmoot/recipes/services/prod/web/.drained.expected", "\"DRAINING\"");
    assert_eq!(Timeline::of_all().text(&[drain]), "");
}

#[test]
fn an_instance_has_an_event_for_each_change_that_its_callers_see() {
    let up = instance("UP", "");
    let down = instance("DOWN", "status 503");
    let moved = up.replace(":80", ":81");
    let cases = [
        (create(INSTANCE, &up), "Instance a of service prod/web registered at 10.0.0.7:80, and is UP."),
        (change(INSTANCE, Some(&up), Some(&up)), ""),
        (
            change(INSTANCE, Some(&up), Some(&down)),
            "! Instance a of service prod/web went from UP to DOWN: status 503.",
        ),
        (change(INSTANCE, Some(&down), Some(&instance("DOWN", "timeout"))), ""),
        (
            change(INSTANCE, Some(&up), Some(&moved)),
            "Instance a of service prod/web now has address 10.0.0.7:81.",
        ),
        (delete(INSTANCE, &up), "Instance a of service prod/web deregistered."),
        (delete(INSTANCE, &down), "! Instance a of service prod/web ended while it was DOWN: status 503."),
        (expire(INSTANCE, &up), "! Instance a of service prod/web was lost: its lease expired."),
        (
            KeyChange { revision_meta: RevisionMeta::default(), ..delete(INSTANCE, &up) },
            "Instance a of service prod/web is gone.",
        ),
        (change(INSTANCE, Some("damaged"), Some("still")), ""),
    ];
    for (change, text) in cases {
        assert_eq!(Timeline::of_all().text(&[change]), text);
    }
}

#[test]
fn skipped_ticks_are_reported_once_and_are_bad_only_after_an_overrun() {
    let record =
        |state, fields: &str| run(state, None).replacen('{', &format!(r#"{{"skipped":2,{fields},"#), 1);
    let earlier = r#""overruns":{"until_ms":5}"#;
    let previous = record("succeeded", earlier);
    for (fields, text) in [
        (r#""overruns":{"until_ms":9}"#, "! Job bill skipped 2 ticks: the previous run took too long."),
        (earlier, "Job bill skipped 2 ticks: it was paused, or no replica was ready."),
        (r#""is_stopped":true"#, ""),
    ] {
        let start = change("bill/last", Some(&previous), Some(&record("running", fields)));
        assert_eq!(Timeline::of_all().text(&[start]), text);
    }
}

#[test]
fn a_run_is_interrupted_if_its_claim_ends_without_a_result() {
    let running = run("running", None);
    let end = |record: &str| change("bill/last", Some(&running), Some(record));
    let release = || delete("bill/runner", "host:1");
    let mut timeline = Timeline::of_all();

    let start = change("bill/last", Some("null"), Some(&running));
    assert_eq!(timeline.text(&[create("bill/runner", "host:1"), start]), "");
    assert_eq!(
        timeline.text(&[end(&run("succeeded", None)), release()]),
        "A run of job bill on host:1 succeeded after 1.5 s."
    );
    assert_eq!(
        timeline.text(&[end(&run("failed", Some("disk\nfull"))), release()]),
        "! A run of job bill on host:1 failed after 1.5 s: disk full."
    );
    assert_eq!(
        timeline.text(&[expire("bill/runner", "host:1")]),
        "! A run of job bill on host:1 was interrupted: its lease expired."
    );

    timeline.lookups.stopped_runs.insert(("bill/last".into(), REVISION));
    assert_eq!(
        timeline.text(&[release()]),
        "A run of job bill on host:1 was interrupted: its replica was stopped."
    );
}

#[test]
fn only_a_recorded_job_has_events_and_its_deletion_is_no_resumption() {
    let mut timeline = Timeline::of_all();
    assert_eq!(timeline.text(&[create("other/paused", "")]), "");
    assert_eq!(timeline.text(&[create("bill/paused", "")]), "Job bill was paused.");
    assert_eq!(timeline.text(&[delete("bill/paused", "")]), "Job bill was resumed.");

    let index = delete(".folkmoot/recipes/bill/job", "");
    let whole = [index, delete("bill/last", "null"), delete("bill/paused", "")];
    assert_eq!(timeline.text(&whole), "Job bill was deleted.");
    assert_eq!(timeline.text(&[create("bill/paused", "")]), "");
}

#[test]
fn a_leader_ends_once_and_a_waiting_candidate_has_no_event() {
    let record = ".folkmoot/recipes/boss/election";
    let elected = "Candidate host-a became the leader of election boss.";
    let mut timeline = Timeline::of_all();

    assert_eq!(timeline.text(&[create(record, "")]), elected);
    assert_eq!(timeline.text(&[change(record, Some(""), Some(""))]), "");
    assert_eq!(timeline.text(&[expire("boss/cd", "host-b")]), "");
    assert_eq!(timeline.text(&[delete("boss/ab", "host-a")]), "Leader host-a of election boss resigned.");
    assert_eq!(timeline.text(&[expire(record, "")]), "");

    assert_eq!(timeline.text(&[create(record, "")]), elected);
    assert_eq!(
        timeline.text(&[expire(record, ""), expire("boss/ab", "host-a")]),
        "! Leader host-a of election boss was lost: its lease expired."
    );
}

#[test]
fn a_stall_has_a_start_and_an_end_and_is_neither_a_failure_nor_an_election() {
    let record = ".folkmoot/recipes/boss/election";
    let stall = [change(record, Some(""), Some("stalled 5"))];
    let recovery = [change(record, Some("stalled 5"), Some(""))];
    let stalled = "! Leader host-a of election boss stalled: its event loop is blocked.";
    let mut timeline = Timeline::of_all();
    timeline.text(&[create(record, "")]);

    assert_eq!(timeline.text(&stall), stalled);
    assert_eq!(timeline.text(&recovery), "Leader host-a of election boss is running again.");

    assert_eq!(timeline.text(&stall), stalled);
    assert_eq!(timeline.text(&[delete("boss/ab", "host-a")]), "Leader host-a of election boss resigned.");
    timeline.lookups.candidates.clear();
    assert_eq!(timeline.text(&recovery), "");
}

#[test]
fn a_release_is_one_event_and_names_no_value() {
    let item = || create("config/shop/items/token", "SEKRET");
    let release = |kind: &str| {
        let record = json!({"kind": kind, "author": "kim", "message": "rotate", "changes": {"token": "00"}});
        [
            create("config/shop/head", "{}"),
            create("config/shop/releases/0000000014", &record.to_string()),
            item(),
        ]
    };
    let mut timeline = Timeline::of_all();

    assert_eq!(
        timeline.text(&release("publish")),
        "Release 14 of config shop was published (token): rotate."
    );
    assert_eq!(timeline.events(&release("publish"))[0].author, "kim");
    assert_eq!(timeline.text(&release("outside")), "");
    assert_eq!(timeline.text(&[item()]), "Items of config shop were changed outside a release: token.");

    let only_items = Scope::from_ranges([Keys::prefix("config/shop/items/")]);
    assert_eq!(Timeline::new(&only_items, None).text(&[item()]), "Items of config shop were changed: token.");
}

#[test]
fn a_rejection_is_reported_once_and_only_for_the_reader_that_tried_the_release() {
    let key = "config/shop/readers/ab.json";
    let accepted = report("settled", None);
    let returning = report("checking", Some("port is taken"));
    let mut timeline = Timeline::of_all();

    assert_eq!(
        timeline.text(&[change(key, Some(&accepted), Some(&returning))]),
        "! Reader r1 rejected the newest values of config shop: port is taken."
    );
    assert_eq!(timeline.text(&[change(key, Some(&returning), Some(&report("settled", Some("port"))))]), "");
    assert_eq!(timeline.text(&[change(key, Some(&accepted), Some(&report("stopped", Some("other"))))]), "");
}

#[test]
fn dead_letters_and_notes_are_events() {
    let attempts = json!({"due_ms": 0, "count": 5, "since_ms": 0, "error": "no route"}).to_string();
    let mut timeline = Timeline::of_all();
    assert_eq!(
        timeline.text(&[create("mail/dead-attempts/7", &attempts)]),
        "! Message 7 of queue mail became a dead letter after attempt 5."
    );
    assert_eq!(
        timeline.text(&[create(".folkmoot/recipes/services/prod/web/.expected", "2")]),
        "The minimum of healthy instances of service prod/web was set to 2."
    );
    assert_eq!(
        timeline.text(&[create(".folkmoot/recipes/bill/.dismissed.job-failed", "1")]),
        "Problem job-failed of job bill was dismissed."
    );
}

#[test]
fn only_the_ranges_of_the_subject_and_of_the_scope_are_read() {
    let starts = |scope: &Scope, selector| {
        let Timeline { selection, recipes, .. } = Timeline::new(scope, selector);
        let start = |range: &Keys| String::from_utf8_lossy(&range.bounds().0).into_owned();
        recipes.ranges(&selection).iter().map(start).collect::<Vec<_>>().join(" ")
    };

    let all = Scope::all();
    assert_eq!(starts(&all, None), ".folkmoot/recipes/ config/ services/ bill/last mail/dead-attempts/");
    assert_eq!(starts(&all, Some("job:bill")), ".folkmoot/recipes/bill/ bill/last");
    assert_eq!(
        starts(&all, Some("service:prod/web")),
        ".folkmoot/recipes/services/prod/web/ services/prod/web/"
    );
    assert_eq!(starts(&all, Some("store:")), "");

    let team = Scope::from_ranges([".folkmoot/", "mail/", "services/prod/"].map(Keys::prefix));
    assert_eq!(starts(&team, None), ".folkmoot/recipes/ services/prod/ mail/dead-attempts/");
}

#[test]
fn a_recipe_beyond_the_limit_is_noticed() {
    let mut timeline = Timeline::of_all();
    let records: Vec<_> =
        (0..RECIPES_MAX).map(|job| create(&format!(".folkmoot/recipes/{job}/job"), "")).collect();
    timeline.events(&records[2..]);
    assert!(!timeline.recipes.has_overflowed);
    timeline.events(&records[..1]);
    assert!(timeline.recipes.has_overflowed);
}

#[test]
fn the_newest_events_are_kept_and_no_gap_is_evicted() {
    let job = Subject::new(SubjectKind::Job, "bill");
    let mut newest = Newest::new(2, |event: &Event| event.text != "Unwanted.");
    newest.push(Event::gap("Compacted"));
    for text in ["One", "Two", "Three", "Unwanted"] {
        newest.push(Event::new(EventKind::JobPaused, &job, text));
    }

    let found = newest.into_events();
    assert_eq!(found.events.iter().map(|event| event.text.as_str()).collect::<Vec<_>>(), ["Two.", "Three."]);
    assert_eq!(found.omitted, 1);
    assert_eq!(found.gap.as_deref(), Some("Compacted."));
}

#[test]
fn an_event_that_several_members_report_counts_once() {
    let elected =
        |time_ms| MemberEvent { time_ms, kind: "leader-elected".to_owned(), ..MemberEvent::default() };
    let mut merger = Merger::default();
    assert!(merger.is_new("a", &elected(100)));
    assert!(merger.is_new("a", &elected(900)), "one member reports each event once");
    assert!(!merger.is_new("b", &elected(110)));
    assert!(!merger.is_new("b", &elected(910)));
    assert!(merger.is_new("c", &elected(60_000)));
}

#[test]
fn the_reference_lists_every_kind() {
    let reference = include_str!("../../../../docs/reference/problems.md");
    for kind in EventKind::ALL {
        assert!(reference.contains(&format!("`{}`", kind.name())), "{}", kind.name());
    }
}

proptest! {
    #[test]
    fn no_record_puts_a_control_character_or_a_long_text_into_an_event(
        piece in "[a-z\\x00-\\x1f\\x7f\u{9b}\u{202e}]{1,20}",
        repeats in prop::sample::select(&[1, 400][..]),
    ) {
        let text = piece.repeat(repeats);
        let release = json!({"kind": "rollout", "target": text, "author": text, "message": text}).to_string();
        let changes = [
            create(&format!("services/{text}/{text}/{text}"), &text),
            create(INSTANCE, &instance("DOWN", &piece)),
            create("bill/last", &run("failed", Some(&text))),
            create(&format!("config/shop/items/{text}"), ""),
            create("config/shop/releases/1", &release),
            create("config/shop/readers/1", &report("settled", Some(&piece))),
            create(&format!("mail/dead-attempts/{text}"), &text),
        ];

        let events = Timeline::of_all().events(&changes);
        prop_assert_eq!(events.len(), changes.len());
        for Event { text, author, instance, subject, .. } in events {
            for field in [text, author, instance.unwrap_or_default(), subject.name, subject.namespace] {
                prop_assert!(field.chars().count() < 1100);
                let is_unsafe = |character: char| character.is_control() || character == '\u{202e}';
                prop_assert!(!field.contains(is_unsafe));
            }
        }
    }
}
