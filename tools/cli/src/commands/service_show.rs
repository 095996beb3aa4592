//! `service show`: one service with all that belongs to it.

use std::time::Duration;

use clap::Args;
use folkmoot_client::recipes::config::Release;
use folkmoot_client::unstable::config::{ReaderCounts, Setting};
use folkmoot_client::unstable::registry::HealthCounts;
use folkmoot_client::{Client, ErrorKind};
use folkmoot_oncall::service::{self, Election, Node, Summary};
use folkmoot_oncall::timeline::{self, Event, EventKind, Query};
use folkmoot_oncall::{Scope, Subject, SubjectKind};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::config::{settings, status::release_cells};
use super::status::counted;
use super::{job, problem, registry};
use crate::context::Context;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::output::list::{Cell, printable, toned};
use crate::output::style::{Styled, Tone};
use crate::output::{Printer, list, note};

const EVENTS_PERIOD: Duration = Duration::from_secs(60 * 60);
const EVENTS_MAX: usize = 10;
/// Most instances, and most settings, in the text. Other commands list all.
const ROWS_MAX: usize = 20;
const HIDDEN: &str = "(hidden)";

/// Show a service's problems, instances, settings, jobs, leaders, callers and recent events (experimental)
///
/// Searches the keys that you may read, and says what it had to leave out. Exits with 1 if it finds nothing.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot service show orders
  folkmoot service show orders -w json | jq -r '.callers[].service.name'")]
pub struct ShowArgs {
    /// Service
    service: String,
}

/// A configuration of the service.
struct Configuration {
    name: String,
    release: Option<Release>,
    readers: ReaderCounts,
    settings: Vec<Setting>,
}

struct Page {
    service: Subject,
    summary: Summary,
    configs: Vec<Configuration>,
    events: Vec<Event>,
}

impl ShowArgs {
    pub(super) async fn run(self, context: &Context, namespace: &str) -> Result<()> {
        let service = service::named(namespace, &self.service)?;
        let store = context.store().await?;
        let scope = Scope::of(&store).await?;
        let deadline = || Instant::now() + context.connect.command_timeout;

        let summary = Box::pin(Summary::read(&store, &scope, &service, deadline())).await?;
        summary.parts.gaps.iter().for_each(|gap| note(gap));
        let subjects = summary.parts.subjects(std::slice::from_ref(&service));
        let (configs, events) = tokio::try_join!(
            Box::pin(read_configs(&store, &summary.parts.configs)),
            Box::pin(recent_events(&store, &scope, &subjects, deadline())),
        )?;
        if summary.is_empty() && events.is_empty() {
            return Err(Failure::new(format!(
                "service not found, `folkmoot service list -A{}` shows those that run; service={:?}",
                environment::flag(),
                service.full_name()
            )));
        }

        let page = Page { service, summary, configs, events };
        context.printer.print_styled(|| page.text(context.printer), || page.document())
    }
}

async fn read_configs(store: &Client, names: &[String]) -> Result<Vec<Configuration>> {
    let mut configs = Vec::new();
    for name in names {
        let config = store.config(name);
        let show_secrets = false;
        match tokio::try_join!(config.newest_releases(1), config.readers(), config.settings(show_secrets)) {
            Ok((mut releases, readers, listed)) => configs.push(Configuration {
                name: name.clone(),
                release: releases.pop(),
                readers: ReaderCounts::of(&readers),
                settings: listed.settings.into_iter().map(hide_if_undeclared).collect(),
            }),
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::DeadlineExceeded) => {
                return Err(error.into());
            }
            Err(error) => note(&format!("The configuration {name} is left out: {}", error.message())),
        }
    }
    Ok(configs)
}

/// Only a model or a schema says which values are secret, and a model ends with its readers.
fn hide_if_undeclared(mut setting: Setting) -> Setting {
    if setting.type_name.is_empty() {
        let running = setting.running.iter_mut().map(|running| &mut running.value);
        for value in running.chain([&mut setting.published]).flatten() {
            HIDDEN.clone_into(value);
        }
    }
    setting
}

async fn recent_events(
    store: &Client,
    scope: &Scope,
    subjects: &[Subject],
    deadline: Instant,
) -> Result<Vec<Event>> {
    let since_ms = (Timestamp::now() - EVENTS_PERIOD).as_millisecond();
    let query =
        Query { since_ms, selectors: subjects.iter().map(Subject::selector).collect(), limit: EVENTS_MAX };
    // A frequent job would push out all others.
    let is_wanted = |event: &Event| event.kind != EventKind::RunSucceeded;

    let Ok(found) = timeout_at(deadline, timeline::read_matching(store, scope, &query, is_wanted)).await
    else {
        note("Events are left out, because reading them took longer than --command-timeout.");
        return Ok(Vec::new());
    };
    Ok(found?.events)
}

fn total(health: HealthCounts) -> usize {
    health.up + health.degraded + health.down + health.paused
}

/// Returns a service's instances in words, such as `1 of 2 instances healthy`.
fn describe(health: Option<HealthCounts>) -> Cell {
    let Some(health) = health else { return "unknown".to_owned().into() };
    let healthy = health.up + health.degraded;
    let text = match total(health) {
        0 => "no instances".to_owned(),
        total => format!("{healthy} of {} healthy", counted(total, "instance")),
    };
    let tone = match healthy {
        0 => Tone::Bad,
        _ if health.down + health.degraded > 0 => Tone::Warning,
        _ => Tone::Good,
    };
    Cell { tone, ..text.into() }
}

impl Page {
    fn text(&self, printer: Printer) -> Styled {
        let Summary { parts, problems, jobs, elections, callers, callees } = &self.summary;
        let neighbour = |node: &Node| [node.service.full_name().into(), describe(node.health)];
        let election = |Election { name, leader }: &Election| {
            let row = [name.clone(), leader.clone().unwrap_or_else(|| "none".to_owned())];
            toned(row, &[(1, Tone::Bad.when(leader.is_none()))])
        };
        let event = |event: &Event| {
            toned([list::time(event.time_ms), event.text.clone()], &[(1, Tone::Bad.when(event.is_bad))])
        };
        let others = parts
            .recipes
            .iter()
            .filter(|recipe| !matches!(recipe.kind, SubjectKind::Job | SubjectKind::Election));

        let mut text = self.heading();
        text.push_section(problem::table(printer, problems));
        text.push_section(self.instances(printer));
        for config in &self.configs {
            text.push_section(config.text(printer));
        }
        let jobs = jobs
            .iter()
            .map(job::job_row)
            .map(|[name, schedule, state, _replicas, time, result]| [name, schedule, state, time, result]);
        text.push_section(printer.table(["JOB", "SCHEDULE", "STATE", "LAST RUN", "RESULT"], jobs));
        text.push_section(printer.table(["ELECTION", "LEADER"], elections.iter().map(election)));
        text.push_section(printer.table(["ALSO USES"], others.map(|recipe| [recipe.to_string()])));
        text.push_section(printer.table(["CALLED BY", "HEALTH"], callers.iter().map(neighbour)));
        text.push_section(printer.table(["CALLS", "HEALTH"], callees.iter().map(neighbour)));
        text.push_section(printer.table(["TIME", "EVENT"], self.events.iter().map(event)));
        text
    }

    fn heading(&self) -> Styled {
        let health = describe(Some(self.summary.parts.health));
        let open = self.summary.problems.iter().filter(|problem| !problem.is_dismissed).count();

        let mut line = Styled::default();
        line.push(Tone::Heading, &printable(&format!("{}: ", self.service.full_name())));
        line.push(health.tone, &health.text);
        line.push(Tone::Plain, ", ");
        let callers = self.summary.callers.len();
        if health.tone == Tone::Bad && callers > 0 {
            line.push(Tone::Bad, &counted(callers, "caller"));
            line.push(Tone::Plain, ", ");
        }
        match open {
            0 if !self.summary.parts.gaps.is_empty() => {
                line.push_line(Tone::Plain, "no problems in what was searched")
            }
            0 => line.push_line(Tone::Plain, "no problems"),
            count => line.push_line(Tone::Warning, &counted(count, "problem")),
        }
        line
    }

    fn instances(&self, printer: Printer) -> Styled {
        let mut instances = Vec::from_iter(&self.summary.parts.instances);
        instances.sort_by_key(|instance| instance.takes_calls());
        let rows = instances.into_iter().take(ROWS_MAX).map(|instance| {
            let [id, address, health, weight, _zone, version, _attributes, _since, reason] =
                registry::instance_cells(instance);
            [id, address, health, weight, version, reason]
        });

        let mut table = printer.table(["INSTANCE", "ADDRESS", "HEALTH", "WEIGHT", "VERSION", "REASON"], rows);
        push_omitted(&mut table, total(self.summary.parts.health), "service list");
        table
    }

    fn document(&self) -> Value {
        let Summary { parts, problems, jobs, elections, callers, callees } = &self.summary;
        let config = |Configuration { name, release, readers, settings }: &Configuration| json!({ "name": name, "release": release, "readers": readers.total, "current": readers.current, "settings": settings });
        json!({
            "service": self.service, "health": parts.health, "problems": problems,
            "instances": Value::from_iter(parts.instances.iter().map(registry::document)),
            "configs": Value::from_iter(self.configs.iter().map(config)),
            "jobs": Value::from_iter(jobs.iter().map(job::job_document)),
            "elections": elections, "recipes": parts.recipes, "callers": callers, "callees": callees,
            "events": self.events, "gaps": parts.gaps,
        })
    }
}

impl Configuration {
    fn text(&self, printer: Printer) -> Styled {
        let [number, time, author, _kind, state, _items, message] =
            self.release.as_ref().map(release_cells).unwrap_or_default();
        let readers = format!("{}/{}", self.readers.current, self.readers.total);
        let row = [self.name.clone().into(), number, state, readers.into(), time, author, message];
        let mut text =
            printer.table(["CONFIG", "RELEASE", "STATE", "READERS", "TIME", "AUTHOR", "MESSAGE"], [row]);

        let rows = self.settings.iter().take(ROWS_MAX).map(|setting| {
            let [name, _type, default, published, running, _description] = settings::row(setting);
            [name, default, published, running]
        });
        let mut table = printer.table(["SETTING", "DEFAULT", "PUBLISHED", "RUNNING"], rows);
        push_omitted(&mut table, self.settings.len(), "config settings");
        if self.settings.iter().any(|setting| setting.type_name.is_empty()) {
            table.push_line(
                Tone::Plain,
                "Values without a model may be secret; `folkmoot config settings` shows them.",
            );
        }
        text.push_section(table);
        text
    }
}

fn push_omitted(table: &mut Styled, count: usize, command: &str) {
    if count > ROWS_MAX {
        table.push_line(Tone::Plain, &format!("and {} more, see `folkmoot {command}`", count - ROWS_MAX));
    }
}
