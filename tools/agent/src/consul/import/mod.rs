//! Copies the keys of a running Consul into the store (decision 94).
//!
//! Invariants:
//! - Nothing is written until all keys have been read and checked. Only their names stay in memory.
//! - A key that a session holds is never copied from Consul, and never changed in the store.
//! - Success means that the keys were read back from the store, and that Consul's keys didn't change meanwhile.
//! - An import keeps no state, so an interrupted one is simply run again.

mod connection;
mod report;
mod source;

use std::collections::BTreeMap;

use folkmoot_client::Client;
use http::StatusCode;

use self::connection::Connection;
pub use self::report::{Category, Finding, Report};
use self::source::{Listing, Row};
use super::kv::bulk::{BATCH_KEYS, Change, Content, Target};
use super::kv::layout::{Entry, check_name};
use crate::error::{Error, Result};

/// The size of a write to the store, unless a single key is larger.
const BATCH_BYTES: usize = 256 << 10;

/// The settings of an import.
pub struct Options {
    /// The address of Consul's HTTP API.
    pub address: String,
    /// Selects the keys to copy; empty for all.
    pub prefix: String,
    /// The agents' `--kv-prefix`.
    pub kv_prefix: String,
    /// The largest value that the agents accept.
    pub value_bytes_max: usize,
    /// Allows replacing and deleting keys in the store.
    pub overwrite: bool,
}

/// A planned change of one key.
struct Step {
    name: String,
    /// The key's `ModifyIndex` in Consul. `None` deletes the key from the store.
    source_index: Option<u64>,
    /// The key's revision in the store; 0 if it is absent.
    stored_index: u64,
}

/// The steps of one transaction.
#[derive(Default)]
struct Batch {
    steps: Vec<Step>,
    request_bytes: usize,
}

/// An import that has been planned, and has written nothing yet.
pub struct Import {
    options: Options,
    consul: Connection,
    target: Target,
    listing: Listing,
    batches: Vec<Batch>,
    report: Report,
}

impl Import {
    /// Compares Consul with the store, and changes neither. Calls `progress` with the number of keys in each batch.
    ///
    /// # Errors
    /// A setting is invalid, one side is unreachable, or the credentials don't cover all keys.
    pub async fn plan(options: Options, store: &Client, progress: impl Fn(usize)) -> Result<Self> {
        let mut report = Report::default();
        let mut consul = Connection::new(&options.address)?;
        source::check_token(&mut consul, &mut report).await?;
        source::scan_catalog(&mut consul, &mut report).await?;

        let prefix = &options.prefix;
        let listing = source::list(&mut consul, prefix).await?;
        let target = Target::new(store, &options.kv_prefix);
        let stored_names = target.names(prefix).await?;

        // A Consul may have only services, but a wrong address or prefix must not empty the store.
        let expects_keys = !prefix.is_empty() || !stored_names.is_empty();
        if expects_keys && listing.names.is_empty() {
            return Err(Error::not_found(format!(
                "Consul has no such keys, check --from-consul and --prefix prefix={prefix:?}"
            )));
        }

        let mut names = Vec::new();
        for name in listing.names.union(&stored_names) {
            match check_name(name) {
                Ok(()) => names.push(name.clone()),
                Err(error) => report.add(Category::Blockers, name, error.to_string()),
            }
        }

        let mut import = Self { options, consul, target, listing, batches: Vec::new(), report };
        for names in names.chunks(BATCH_KEYS) {
            import.compare(names).await?;
            progress(names.len());
        }
        import.check_store_limits().await?;
        Ok(import)
    }

    /// Returns the result of the comparison.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Checks that the import may run.
    ///
    /// # Errors
    /// The report has blockers, or conflicts without [`Options::overwrite`].
    pub fn check(&self) -> Result<()> {
        let findings = &self.report.findings;
        if findings.contains_key(&Category::Blockers) {
            return Err(Error::invalid(
                "nothing was written, fix the problems above and run the import again",
            ));
        }
        if findings.contains_key(&Category::Conflicts) && !self.options.overwrite {
            return Err(Error::invalid(
                "nothing was written because keys in the store differ from Consul's, pass --overwrite to discard them",
            ));
        }
        Ok(())
    }

    /// Writes the keys. Calls `progress` with the number of keys in each batch.
    ///
    /// # Errors
    /// [`Self::check`] fails, the keys have changed on either side, or one side is unreachable for half a minute.
    pub async fn run(mut self, progress: impl Fn(usize)) -> Result<()> {
        self.check()?;
        let unchanged = self.require_unchanged_source().await;
        unchanged.map_err(|error| Error::new(error.status, format!("nothing was written: {error}")))?;

        let copied = self.copy(progress).await;
        copied.map_err(|error| {
            Error::new(error.status, format!("the copy is incomplete, run the import again: {error}"))
        })
    }

    async fn compare(&mut self, names: &[String]) -> Result<()> {
        let names = names.iter().map(String::as_str);
        let listed = names.clone().filter(|name| self.listing.names.contains(*name)).collect();
        let rows = self.read_source(listed).await?;
        let snapshot = self.target.read(names.clone()).await?;
        for name in names {
            self.plan_key(name, rows.get(name), snapshot.entry(name).as_ref());
        }
        Ok(())
    }

    fn plan_key(&mut self, name: &str, mut row: Option<&Row>, stored: Option<&Entry>) {
        let report = &mut self.report;
        // Without its session, such a key would stay for ever, and name a leader that no one can replace.
        if row.take_if(|row| !row.session.is_empty()).is_some() {
            report.add(Category::Held, name, "");
        }
        if stored.is_some_and(|entry| entry.lock.is_some()) {
            report.add(
                Category::Blockers,
                name,
                "locked in the store, stop its application or exclude it with --prefix",
            );
            return;
        }
        let value_bytes = row.map_or(0, |row| row.value.len());
        if value_bytes > self.options.value_bytes_max {
            let advice = "value too large, raise --kv-max-value-bytes here and on the agents";
            report.add(Category::Blockers, name, format!("{advice} bytes={value_bytes}"));
            return;
        }

        if row.map(content) == stored.map(Content::of) {
            report.keys_unchanged += u64::from(row.is_some());
            return;
        }
        if stored.is_some() {
            report.add(Category::Conflicts, name, if row.is_some() { "replace" } else { "delete" });
        }
        if row.is_some() {
            report.keys_to_copy += 1;
            report.bytes_to_copy += (name.len() + value_bytes) as u64;
        }

        let step = Step {
            name: name.to_owned(),
            source_index: row.map(|row| row.modify_index),
            stored_index: stored.map_or(0, |entry| entry.modify_index),
        };
        self.add_step(step, value_bytes);
    }

    fn add_step(&mut self, step: Step, value_bytes: usize) {
        let bytes = self.target.request_bytes(&step.name, value_bytes);
        let has_room =
            |batch: &mut Batch| batch.steps.len() < BATCH_KEYS && batch.request_bytes + bytes <= BATCH_BYTES;
        let mut batch = self.batches.pop_if(has_room).unwrap_or_default();
        batch.steps.push(step);
        batch.request_bytes += bytes;
        self.batches.push(batch);
    }

    /// Reports the limits of the store that would stop the copy halfway.
    async fn check_store_limits(&mut self) -> Result<()> {
        let Some(largest) = self.batches.iter().max_by_key(|batch| batch.request_bytes) else {
            return Ok(());
        };

        // A request's overhead stands in for the store's, which dominates for small keys.
        let needed_bytes: u64 = self.batches.iter().map(|batch| batch.request_bytes as u64).sum();
        if let Some(free_bytes) = self.target.free_bytes().await
            && needed_bytes > free_bytes
        {
            let advice = "not enough space, compact it or raise --quota-backend-bytes";
            let detail = format!("{advice} needed_bytes={needed_bytes} free_bytes={free_bytes}");
            self.report.add(Category::Blockers, "the store", detail);
            // A larger probe than the quota allows could raise an alarm.
            return Ok(());
        }

        let name = &largest.steps[0].name;
        let bytes = largest.request_bytes;
        if let Err(error) = self.target.probe_write(name, bytes).await {
            if error.status != StatusCode::PAYLOAD_TOO_LARGE {
                return Err(error);
            }
            let detail =
                format!("too large for the store, raise its --max-request-bytes request_bytes={bytes}");
            self.report.add(Category::Blockers, name, detail);
        }
        Ok(())
    }

    async fn copy(&mut self, progress: impl Fn(usize)) -> Result<()> {
        for Batch { steps, .. } in std::mem::take(&mut self.batches) {
            let copied = steps.iter().filter(|step| step.source_index.is_some());
            let rows = self.read_source(copied.map(|step| step.name.as_str()).collect()).await?;

            let mut changes = Vec::new();
            for Step { name, source_index, stored_index } in steps {
                let row = rows.get(&name);
                if row.map(|row| row.modify_index) != source_index {
                    return Err(source_changed());
                }
                changes.push(Change { name, content: row.map(content), stored_index });
            }
            self.target.write(&changes).await?;
            progress(changes.len());
        }
        self.require_unchanged_source().await
    }

    async fn read_source(&mut self, names: Vec<&str>) -> Result<BTreeMap<String, Row>> {
        let rows = source::read(&mut self.consul, names).await?;
        Ok(rows.into_iter().map(|row| (row.key.clone(), row)).collect())
    }

    async fn require_unchanged_source(&mut self) -> Result<()> {
        let current = source::list(&mut self.consul, &self.options.prefix).await?;
        if current == self.listing { Ok(()) } else { Err(source_changed()) }
    }
}

fn content(row: &Row) -> Content {
    Content { value: row.value.clone(), flags: row.flags }
}

fn source_changed() -> Error {
    Error::new(
        StatusCode::CONFLICT,
        "Consul's keys changed during the import, first stop the applications that write them",
    )
}
