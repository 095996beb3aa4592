//! The problems of the applications, as `folkmoot-oncall` finds them, and their dismissal.

use std::time::Duration;

use folkmoot_client::CATALOG_PREFIX;
use folkmoot_oncall::problems::{Problem, ProblemKind, Survey};
use folkmoot_oncall::{Scope, Subject, notes};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::caller::Caller;
use crate::error::{Error, Result};
use crate::key::Range;
use crate::scan::Readable;

const PROBLEMS_MAX: usize = 2000;
/// Shorter than the timeout of a call, so that a slow part of the store does not hide the problems of the others.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
pub struct List {
    prefix: String,
    #[serde(default)]
    readable: Readable,
}

#[derive(Serialize)]
pub struct Problems {
    problems: Vec<Problem>,
    omitted: usize,
}

/// Returns the problems of the subjects whose keys lie below a prefix, the most urgent first. So the page of one
/// service does not read all the others.
pub async fn list(caller: &Caller, List { prefix, readable }: List) -> Result<Problems> {
    // The index holds the names of the recipes and the notes of operators, of which some apply to all subjects.
    let mut ranges = readable.within(CATALOG_PREFIX.as_bytes());
    ranges.extend(readable.within(prefix.as_bytes()));
    let scope = Scope::from_ranges(Range::union(ranges).iter().map(Range::keys));

    let deadline = Instant::now() + SURVEY_TIMEOUT;
    let mut problems = Survey::new(caller.store()?, scope).problems_until(deadline).await?;
    let omitted = problems.len().saturating_sub(PROBLEMS_MAX);
    problems.truncate(PROBLEMS_MAX);
    Ok(Problems { problems, omitted })
}

#[derive(Deserialize)]
pub struct Change {
    action: Action,
    kind: String,
    subject: Subject,
    revision: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Dismiss,
    Restore,
}

/// Dismisses or restores a problem that the user has seen.
pub async fn change(caller: &Caller, Change { action, kind, subject, revision }: Change) -> Result<()> {
    let kind = ProblemKind::from_name(&kind);
    let kind = kind.ok_or_else(|| Error::invalid("unknown kind of problem, reload the page"))?;
    // The key of the note depends only on the kind and the subject, so the start and the cause stay empty.
    let problem = Problem::new(kind, subject, revision, None, "");

    let store = caller.store()?;
    match action {
        Action::Dismiss => notes::dismiss(&store, &problem).await?,
        Action::Restore => notes::restore(&store, &problem).await?,
    }
    Ok(())
}
