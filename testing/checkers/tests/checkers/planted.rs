//! Handwritten histories of requests and replies. Each fault must be reported, and the same history without the fault
//! must pass.

use crate::hand::*;
use folkmoot_checkers::history::*;
use folkmoot_checkers::{Rule, Settings, check};

#[test]
fn a_stale_read_is_reported_with_the_earlier_observation() {
    let read = |times, revision| {
        let value = if revision == 2 { kv("a", "1", 2, 2, 1) } else { kv("a", "2", 2, 3, 2) };
        get(times, "a", &[value], revision)
    };
    let puts = [put((0, 10), "a", "1", 2), put((20, 30), "a", "2", 3)];
    let with = |read| history([puts.to_vec(), vec![read]].concat());
    fine(&with(read((40, 50), 3)));
    // The read is concurrent with the second put, so it may return either value.
    fine(&with(read((25, 50), 2)));
    reports(&with(read((40, 50), 2)), Rule::StaleRevision, &["revision 3 was known", "put \"a\"=\"2\""]);
    // A serializable read may be stale.
    fine(&with(serializable(read((40, 50), 2))));
}

#[test]
fn a_read_that_differs_from_the_state_at_its_revision_is_reported() {
    let puts = [put((0, 10), "a", "1", 2), put((20, 30), "a", "2", 3)];
    let wrong = get((40, 50), "a", &[kv("a", "1", 2, 2, 1)], 3);
    reports(
        &history([puts.to_vec(), vec![wrong.clone()]].concat()),
        Rule::WrongReply,
        &["at revision 3", "\"a\"=\"2\"", "last change of \"a\" is revision 3"],
    );
    reports(&history([puts.to_vec(), vec![serializable(wrong)]].concat()), Rule::WrongReply, &[]);
    let past = at_revision(get((40, 50), "a", &[kv("a", "1", 2, 2, 1)], 3), 2);
    fine(&history([puts.to_vec(), vec![past]].concat()));
    let past = at_revision(get((40, 50), "a", &[kv("a", "2", 2, 3, 2)], 3), 2);
    reports(&history([puts.to_vec(), vec![past]].concat()), Rule::WrongReply, &["at revision 2"]);
}

#[test]
fn a_serializable_read_of_the_future_is_reported() {
    let early = serializable(get((0, 5), "a", &[kv("a", "1", 2, 2, 1)], 2));
    reports(
        &history(vec![early, put((10, 20), "a", "1", 2)]),
        Rule::StaleRevision,
        &["revision 2 was known"],
    );
}

#[test]
fn an_aborted_write_that_is_read_is_reported() {
    let refused = operation(
        (0, 10),
        Request::Put(put_request("a", "1", 0)),
        Outcome::Refused(Refusal::Other("too many requests".into())),
    );
    let read = get((20, 30), "a", &[kv("a", "1", 2, 2, 1)], 2);
    reports(&history(vec![refused, read.clone()]), Rule::RefusedTookEffect, &["too many requests"]);
    // A put of unknown outcome may have taken effect.
    fine(&history(vec![lost_put((0, 10), "a", "1"), read.clone()]));
    // It cannot take effect before it was requested.
    reports(&history(vec![read, lost_put((40, 50), "a", "1")]), Rule::UnexplainedChange, &[]);
}

#[test]
fn a_lost_write_is_reported() {
    let writes = vec![put((0, 10), "a", "1", 2), put((20, 30), "b", "1", 3)];
    let truth = vec![change(2, vec![put_event(kv("a", "1", 2, 2, 1))])];
    let lost = History { truth: Some(truth.clone()), ..history(writes.clone()) };
    reports(&lost, Rule::LostWrite, &["\"b\"=\"1\"", "end at revision 2"]);
    let other = change(3, vec![put_event(kv("c", "1", 3, 3, 1))]);
    let replaced = History { truth: Some([truth, vec![other]].concat()), ..history(writes) };
    reports(&replaced, Rule::LostWrite, &["its revision has another change"]);
}

#[test]
fn a_reordered_pair_of_writes_is_reported() {
    let writes =
        |first, second| history(vec![put((0, 10), "a", "1", first), put((20, 30), "a", "2", second)]);
    fine(&writes(2, 3));
    reports(&writes(3, 2), Rule::StaleRevision, &["a write invoked after that got no newer revision"]);
}

#[test]
fn two_writes_of_one_revision_and_a_gap_are_reported() {
    let twice = history(vec![put((0, 10), "a", "1", 2), put((0, 10), "b", "1", 2)]);
    reports(&twice, Rule::RevisionClaimedTwice, &["\"a\"", "\"b\""]);
    let gap =
        history(vec![put((0, 10), "a", "1", 2), put((20, 30), "b", "1", 4), lost_put((40, 50), "c", "1")]);
    reports(&gap, Rule::UnexplainedChange, &["revision 3"]);
    let wild = history(vec![put((0, 10), "a", "1", 2), put((20, 30), "b", "1", i64::MAX)]);
    reports(&wild, Rule::FutureRevision, &[]);
}

#[test]
fn an_empty_delete_that_creates_a_revision_is_reported() {
    fine(&history(vec![put((0, 10), "a", "1", 2), delete((20, 30), "b", 0, 2)]));
    let truth = vec![change(2, vec![put_event(kv("a", "1", 2, 2, 1))]), change(3, vec![])];
    let moved = History {
        truth: Some(truth),
        ..history(vec![put((0, 10), "a", "1", 2), delete((20, 30), "b", 0, 3)])
    };
    reports(&moved, Rule::RevisionSequence, &["empty"]);
    reports(&history(vec![put((0, 10), "a", "1", 2), delete((20, 30), "a", 0, 2)]), Rule::WrongReply, &[]);
}

fn both() -> (TxnRequest, Operation) {
    let absent =
        Compare { range: KeyRange::one("a"), op: CompareOp::Equal, target: CompareTarget::Create(0) };
    let txn = TxnRequest {
        compare: vec![absent],
        success: vec![OpRequest::Put(put_request("a", "1", 0)), OpRequest::Put(put_request("b", "1", 0))],
        failure: vec![],
    };
    let replies = vec![OpReply::Put(PutReply::default()); 2];
    let reply = ReplyBody::Txn(TxnReply { succeeded: true, responses: replies });
    (txn.clone(), operation((0, 10), Request::Txn(txn), ok(2, reply)))
}

#[test]
fn a_torn_transaction_is_reported() {
    let (txn, answered) = both();
    let a = put_event(kv("a", "1", 2, 2, 1));
    let b = put_event(kv("b", "1", 2, 2, 1));
    let with = |operation: &Operation, events: Vec<Event>| History {
        truth: Some(vec![change(2, events)]),
        ..history(vec![operation.clone()])
    };
    fine(&with(&answered, vec![a.clone(), b.clone()]));
    reports(&with(&answered, vec![a.clone()]), Rule::TornChange, &["txn if"]);
    reports(&with(&answered, vec![b.clone(), a.clone()]), Rule::TornChange, &[]);
    let unknown = operation((0, 10), Request::Txn(txn), Outcome::Unknown);
    fine(&with(&unknown, vec![a.clone(), b]));
    reports(&with(&unknown, vec![a]), Rule::UnexplainedChange, &[]);
    // Even without a record of the committed changes, a read reveals that half of the transaction is missing.
    reports(&history(vec![answered, get((20, 30), "b", &[], 2)]), Rule::WrongReply, &[]);
}

#[test]
fn a_lock_taken_twice_is_reported() {
    let (_, first) = both();
    let mut second = first.clone();
    (second.invoked, second.completed) = (20, Some(30));
    if let Outcome::Ok(reply) = &mut second.outcome {
        reply.revision = 3;
    }
    reports(&history(vec![first, second]), Rule::WrongReply, &["Expected: failed"]);
}

#[test]
fn ground_truth_with_a_gap_or_a_repetition_is_reported() {
    let a = |revision| change(revision, vec![put_event(kv("a", "1", 2, revision, revision - 1))]);
    let puts = vec![put((0, 10), "a", "1", 2), put((20, 30), "a", "1", 3), put((40, 50), "a", "1", 4)];
    let with = |truth| History { truth: Some(truth), ..history(puts.clone()) };
    fine(&with(vec![a(2), a(3), a(4)]));
    reports(&with(vec![a(2), a(4)]), Rule::RevisionSequence, &["from revision 2 to revision 4"]);
    reports(&with(vec![a(2), a(3), a(3), a(4)]), Rule::RevisionSequence, &["from revision 3 to revision 3"]);
}

#[test]
fn one_unknown_operation_cannot_explain_two_changes() {
    let truth = vec![
        change(2, vec![put_event(kv("a", "1", 2, 2, 1))]),
        change(3, vec![put_event(kv("a", "1", 2, 3, 2))]),
    ];
    let with = |operations| History { truth: Some(truth.clone()), ..history(operations) };
    fine(&with(vec![lost_put((0, 10), "a", "1"), lost_put((0, 10), "a", "1")]));
    reports(&with(vec![lost_put((0, 10), "a", "1")]), Rule::UnexplainedChange, &["took effect twice"]);
}

#[test]
fn an_unknown_prefix_delete_is_matched_to_the_change_that_needs_it() {
    let lost = |range| {
        operation((50, 60), Request::Delete(DeleteRequest { range, prev_kv: false }), Outcome::Unknown)
    };
    let truth = vec![
        change(2, vec![put_event(kv("a1", "1", 2, 2, 1))]),
        change(3, vec![delete_event("a1", 3)]),
        change(4, vec![put_event(kv("a1", "2", 4, 4, 1))]),
        change(5, vec![put_event(kv("a2", "2", 5, 5, 1))]),
        change(6, vec![delete_event("a1", 6), delete_event("a2", 6)]),
    ];
    let operations = vec![
        put((0, 10), "a1", "1", 2),
        lost(KeyRange::prefix("a")),
        lost(KeyRange::one("a1")),
        put((70, 80), "a1", "2", 4),
        put((90, 99), "a2", "2", 5),
    ];
    fine(&History { truth: Some(truth), ..history(operations) });
}

#[test]
fn an_unjustified_refusal_is_reported() {
    let refused = |refusal| {
        let mut read = at_revision(get((40, 50), "a", &[], 3), 2);
        read.outcome = Outcome::Refused(refusal);
        read
    };
    let compact = operation((5, 8), Request::Compact { revision: 3 }, ok(3, ReplyBody::Compact));
    let puts = vec![put((0, 1), "a", "1", 2), put((2, 3), "a", "2", 3)];
    let with = |more: &[Operation]| history([puts.clone(), more.to_vec()].concat());
    reports(&with(&[refused(Refusal::Compacted)]), Rule::WrongRefusal, &["compacted"]);
    fine(&with(&[compact, refused(Refusal::Compacted)]));
    reports(&with(&[refused(Refusal::FutureRevision)]), Rule::WrongRefusal, &["future revision"]);
}

#[test]
fn a_change_seen_before_it_was_committed_is_reported() {
    let with = |at| {
        let committed = Change { at: Some(at), ..change(2, vec![put_event(kv("a", "1", 2, 2, 1))]) };
        History { truth: Some(vec![committed]), ..history(vec![put((5, 10), "a", "1", 2)]) }
    };
    fine(&with(7));
    reports(&with(11), Rule::OutsideInterval, &["took effect at"]);
    reports(&with(3), Rule::OutsideInterval, &["before its request was sent"]);
}

#[test]
fn a_revision_regression_and_conflicting_reads_are_reported() {
    let puts = [put((0, 10), "a", "1", 2), put((20, 30), "a", "2", 3)];
    let back = get((40, 50), "a", &[kv("a", "1", 2, 2, 1)], 2);
    reports(
        &history([puts.to_vec(), vec![back]].concat()),
        Rule::SessionOrder,
        &["revision 3 to a client, and later revision 2"],
    );
    let reads =
        [get((40, 50), "a", &[kv("a", "2", 2, 3, 2)], 3), get((40, 50), "a", &[kv("a", "x", 2, 3, 2)], 3)];
    reports(&history([puts.to_vec(), reads.to_vec()].concat()), Rule::ContentDiffers, &["two contents"]);
}

#[test]
fn a_history_that_contradicts_itself_is_reported_and_left_out() {
    let mut backwards = put((0, 10), "a", "1", 2);
    backwards.completed = Some(0);
    backwards.invoked = 5;
    reports(&history(vec![backwards]), Rule::Recording, &["ended before it began"]);
    let mixed = operation((0, 1), Request::Put(put_request("a", "1", 0)), ok(2, ReplyBody::Compact));
    reports(&history(vec![mixed]), Rule::Recording, &["does not match the request"]);
}

#[test]
fn violations_beyond_the_cap_are_counted_but_not_kept() {
    let mut operations = vec![put((0, 1), "a", "1", 2), put((2, 3), "a", "2", 3)];
    operations.extend((0..100).map(|_| get((40, 50), "a", &[kv("a", "1", 2, 2, 1)], 2)));
    let report = check(&history(operations), &Settings { cap: 3, ..Settings::default() });
    assert_eq!(
        report.violations().iter().filter(|violation| violation.rule == Rule::StaleRevision).count(),
        3
    );
    assert!(report.total() >= 100);
}
