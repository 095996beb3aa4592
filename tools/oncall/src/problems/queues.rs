//! Queues whose oldest message is old, or that have dead letters. No problem shows the content of a message.

use std::time::Duration;

use folkmoot_admin::queues::{self, MessageStatus};
use folkmoot_client::unstable::decode::Process;
use folkmoot_client::unstable::state::{KeyAt, QueueState};
use folkmoot_client::{Client, ErrorKind, RecipeKind, Result};
use serde_json::Value;

use super::tracked::{Entry, Stopwatch, Tracked, counted, has_elapsed, recorded, run_lookups, time_of};
use super::{Problem, ProblemKind, Round};
use crate::subject::{Subject, SubjectKind};

/// Most characters that a cause shows of a consumer's error.
const ERROR_CHARS_MAX: usize = 200;
/// The words of an error beyond this length are neither searched nor shown.
const ERROR_SEARCHED_BYTES_MAX: usize = 600;
/// The error of a longer message is not shown, because the search for its quotes would take too long.
const SEARCHED_BYTES_MAX: usize = 16 << 10;
/// Length from which a part of a word counts as a quote. Libraries shorten the values that they quote.
const FRAGMENT_CHARS: usize = 6;

/// The messages of a queue that are neither acknowledged nor dead.
#[derive(Clone, Debug)]
pub struct QueueDepth {
    /// Name of the queue.
    pub name: String,
    /// Their number.
    pub messages: u64,
    /// Age of the oldest one; zero in an empty queue.
    pub age: Duration,
}

/// The source of the problems of queues.
#[derive(Default)]
pub(super) struct Queues(Tracked<QueueState, History>);

#[derive(Clone, Debug, Default)]
struct History {
    /// The oldest message.
    oldest: Deliveries,
    /// The time of the oldest dead letter, and the deliveries of the newest one.
    dead: Deliveries,
}

#[derive(Clone, Debug, Default)]
struct Deliveries {
    /// Time of the arrival. On etcd, that of the first delivery.
    since_ms: Option<i64>,
    attempts: u32,
    error: Option<String>,
    /// The process that holds the message, or held it last.
    consumer: Option<Process>,
}

impl Queues {
    /// Updates the cached state, and adds the problems of queues to `found`.
    pub(super) async fn scan(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        self.0.refresh(round, SubjectKind::Queue, recorded(round, RecipeKind::Queue), found).await?;

        let mut lookups = Vec::new();
        for entry in self.0.readable() {
            let queue = &entry.state;
            entry.stopwatch.observe(queue.oldest.as_ref().map(|oldest| oldest.revision), round.now_ms);
            if (queue.messages > 0 || queue.dead > 0) && entry.history.is_none() {
                lookups.push(look_up(round.client, entry));
            }
        }
        run_lookups(lookups).await?;

        for Entry { subject, state, history, stopwatch, .. } in self.0.readable() {
            let Some(history) = history else { continue };
            let threshold = round.notes.threshold(subject, ProblemKind::QueueOldMessage);
            found.extend(evaluate_oldest(
                subject,
                state,
                &history.oldest,
                stopwatch,
                threshold,
                round.now_ms,
            ));

            let threshold = round.notes.threshold(subject, ProblemKind::QueueDeadLetters);
            found.extend(evaluate_dead(subject, state, &history.dead, threshold, round.now_ms));
        }
        self.0.report_faults(found);
        Ok(())
    }

    pub(super) fn depths(&mut self, now_ms: i64) -> Vec<QueueDepth> {
        let mut depths = Vec::new();
        for Entry { subject, state, history, stopwatch, .. } in self.0.readable() {
            // An empty queue has no lookup, unless it has dead letters.
            let history = history.as_ref().filter(|_| state.messages > 0);
            let since_ms =
                history.map_or(now_ms, |history| history.oldest.since_ms.unwrap_or(stopwatch.first_seen_ms));
            let age = Duration::from_millis(now_ms.saturating_sub(since_ms).try_into().unwrap_or(0));
            depths.push(QueueDepth { name: subject.name.clone(), messages: state.messages, age });
        }
        depths
    }

    pub(super) fn bytes_held(&self) -> usize {
        self.0.bytes_held()
    }
}

async fn look_up(client: &Client, entry: &mut Entry<QueueState, History>) -> Result<()> {
    let outcome = read_history(client, &entry.subject.name, &entry.state).await;
    entry.set_history(outcome)
}

async fn read_history(client: &Client, name: &str, queue: &QueueState) -> Result<History> {
    Ok(History {
        oldest: read_deliveries(client, name, queue.oldest.as_ref(), &queue.oldest_id).await?,
        dead: read_deliveries(client, name, queue.oldest_dead.as_ref(), &queue.newest_dead_id).await?,
    })
}

/// Reads the time of `arrival`, and the deliveries of the message `id`.
async fn read_deliveries(
    client: &Client,
    name: &str,
    arrival: Option<&KeyAt>,
    id: &[u8],
) -> Result<Deliveries> {
    if arrival.is_none() {
        return Ok(Deliveries::default());
    }

    let since_ms = time_of(client, arrival).await?;
    match queues::message_status(client, name, id).await {
        Ok(message) => Ok(Deliveries {
            since_ms: since_ms.or(message.since_ms),
            attempts: message.attempts,
            error: error_without_content(&message),
            consumer: if message.attempts > 0 { last_consumer(client, name, id).await? } else { None },
        }),
        // A consumer has acknowledged it since the read.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Ok(Deliveries { since_ms, ..Deliveries::default() })
        }
        Err(error) => Err(error),
    }
}

/// Returns the process that has claimed a message last. On etcd, it is known only while it holds the message.
async fn last_consumer(client: &Client, name: &str, id: &[u8]) -> Result<Option<Process>> {
    let key = QueueState::claim_key(name, id)?;
    // The claim, and its deletion.
    let versions_max = 2;
    let claim = match client.history(&key, versions_max).await {
        Err(error) if error.is_unsupported_by_store() => {
            client.get(key).await?.first().map(|kv| kv.value.clone())
        }
        versions => versions?.into_iter().find_map(|version| version.value),
    };
    Ok(claim.and_then(|value| Process::parse(&value)))
}

/// Returns the last error of a consumer, which may quote the message, without the words that it quotes.
fn error_without_content(message: &MessageStatus) -> Option<String> {
    let error = message.error.as_ref()?;
    if message.value.len() > SEARCHED_BYTES_MAX {
        return None;
    }

    // A consumer of JSON quotes a field with its escapes resolved.
    let fields =
        serde_json::from_slice::<Value>(&message.value).map(|json| json.to_string()).unwrap_or_default();
    let fields = [r"\n", r"\r", r"\t"].iter().fold(fields, |text, escape| text.replace(escape, " "));
    let content = format!("{} {fields}", String::from_utf8_lossy(&message.value)).to_lowercase();

    let mut shown = String::new();
    let mut read_bytes = 0;
    for word in error.split_whitespace() {
        read_bytes += word.len();
        if read_bytes > ERROR_SEARCHED_BYTES_MAX {
            break;
        }
        shown += if may_quote(&word.to_lowercase(), &content) { "***" } else { word };
        shown.push(' ');
    }
    Some(shown.trim_end().chars().take(ERROR_CHARS_MAX).collect())
}

/// Returns whether a word shares a token or a fragment with `content`, or has an escape that obscures its origin.
fn may_quote(word: &str, content: &str) -> bool {
    let is_separator = |letter: char| !letter.is_alphanumeric();
    let mut tokens = word.split(is_separator).filter(|token| !token.is_empty());
    let letters: Vec<_> = word.chars().collect();

    word.contains(['\\', '%'])
        || tokens.any(|token| content.split(is_separator).any(|other| other == token))
        || letters.windows(FRAGMENT_CHARS).any(|fragment| content.contains(&String::from_iter(fragment)))
}

impl Deliveries {
    /// Returns the end of a sentence about the message.
    fn describe(&self) -> String {
        let mut attempts = counted(self.attempts.into(), "attempt");
        if let Some(consumer) = &self.consumer {
            attempts += &format!(", most recently by {consumer}");
        }
        match &self.error {
            Some(error) => format!("has had {attempts}, with the error: {error}"),
            None if self.attempts == 0 => "has never been delivered.".to_owned(),
            None => format!("has had {attempts}."),
        }
    }
}

/// Returns the problem of an old message. Without a stored time, its age counts from the first round that has seen it.
fn evaluate_oldest(
    subject: &Subject,
    queue: &QueueState,
    oldest: &Deliveries,
    stopwatch: &Stopwatch,
    threshold: Duration,
    now_ms: i64,
) -> Option<Problem> {
    let revision = queue.oldest.as_ref()?.revision;
    if !has_elapsed(oldest.since_ms.unwrap_or(stopwatch.first_seen_ms), now_ms, threshold) {
        return None;
    }

    let messages = counted(queue.messages, "message");
    let consumers = match queue.held {
        0 => "no consumer is working on any".to_owned(),
        // More consumers wouldn't help a message that fails or hangs.
        held if oldest.attempts > 1 || held >= queue.messages => format!("consumers are working on {held}"),
        held => format!("consumers are working on {held} but don't keep up"),
    };
    let cause = format!("It has {messages}, and {consumers}. The oldest {}", oldest.describe());
    let problem =
        Problem::new(ProblemKind::QueueOldMessage, subject.clone(), revision, oldest.since_ms, cause);
    Some(problem.about_process(oldest.consumer.as_ref()))
}

/// Returns the problem of dead letters. Without a stored time, they are reported at once.
fn evaluate_dead(
    subject: &Subject,
    queue: &QueueState,
    dead: &Deliveries,
    threshold: Duration,
    now_ms: i64,
) -> Option<Problem> {
    // Each further dead letter ends a dismissal.
    let revision = queue.newest_dead.as_ref()?.revision;
    if dead.since_ms.is_some_and(|since_ms| !has_elapsed(since_ms, now_ms, threshold)) {
        return None;
    }

    let cause = format!("It has {}. The newest {}", counted(queue.dead, "dead letter"), dead.describe());
    let problem =
        Problem::new(ProblemKind::QueueDeadLetters, subject.clone(), revision, dead.since_ms, cause);
    Some(problem.about_process(dead.consumer.as_ref()))
}

#[cfg(test)]
mod tests {
    use folkmoot_admin::queues::MessageState;
    use proptest::prelude::*;

    use super::*;

    const THRESHOLD: Duration = Duration::from_millis(100);

    fn at(revision: i64) -> Option<KeyAt> {
        Some(KeyAt { revision, ..KeyAt::default() })
    }

    #[test]
    fn a_message_is_old_by_its_arrival_or_else_by_the_time_for_which_the_scan_has_seen_it() {
        let subject = Subject::new(SubjectKind::Queue, "q");
        let queue = QueueState { messages: 1, oldest: at(5), ..QueueState::default() };
        let mut stopwatch = Stopwatch::default();
        stopwatch.observe(Some(5), 50);

        for (since_ms, now_ms, is_old) in
            [(Some(0), 99, false), (Some(0), 100, true), (None, 149, false), (None, 150, true)]
        {
            let oldest = Deliveries { since_ms, ..Deliveries::default() };
            let problem = evaluate_oldest(&subject, &queue, &oldest, &stopwatch, THRESHOLD, now_ms);
            assert_eq!(problem.map(|problem| problem.since_ms), is_old.then_some(since_ms));
        }
    }

    #[test]
    fn dead_letters_need_no_time_and_have_the_revision_of_the_newest() {
        let subject = Subject::new(SubjectKind::Queue, "q");
        let queue = QueueState { dead: 2, oldest_dead: at(5), newest_dead: at(9), ..QueueState::default() };
        let evaluate =
            |queue: &QueueState| evaluate_dead(&subject, queue, &Deliveries::default(), THRESHOLD, 0);
        assert_eq!(evaluate(&queue).map(|problem| problem.revision), Some(9));
        assert!(evaluate(&QueueState::default()).is_none());
    }

    #[test]
    fn the_error_of_a_large_message_is_omitted_and_a_long_error_is_cut() {
        for (bytes, shown_chars) in
            [(SEARCHED_BYTES_MAX, Some(ERROR_CHARS_MAX)), (SEARCHED_BYTES_MAX + 1, None)]
        {
            let message = MessageStatus {
                value: "x".repeat(bytes).into(),
                state: MessageState::Dead,
                attempts: 1,
                since_ms: None,
                due_ms: None,
                error: Some("declined ".repeat(ERROR_CHARS_MAX)),
            };
            assert_eq!(error_without_content(&message).map(|error| error.chars().count()), shown_chars);
        }
    }

    proptest! {
        #[test]
        fn an_error_keeps_its_words_and_loses_the_message_that_it_quotes(
            secret in "[x-z7-9]{3,30}",
            is_json in any::<bool>(),
        ) {
            let value = if is_json { format!(r#"{{"card":"{secret}"}}"#) } else { secret.clone() };
            let message = MessageStatus {
                value: value.into(),
                state: MessageState::Dead,
                attempts: 1,
                since_ms: None,
                due_ms: None,
                error: Some(format!("declined '{secret}'")),
            };
            let error = error_without_content(&message).unwrap();
            prop_assert!(error.starts_with("declined") && !error.contains(&secret), "{}", error);
        }
    }
}
