//! The holders of locks, elections and the other recipes: `locks` and `leader`.

use clap::Args;
use folkmoot_client::{Client, Contender, Keys, LockStatus};
use serde_json::{Value, json};

use crate::context::Context;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::output::{list, log_warnings, note_empty, plain};

/// List the holders of locks, elections, jobs and other recipes
///
/// Shows the start, the fencing token and the waiters of each.
///
/// The kinds are lock, election, read, write, semaphore, job, partition, message and barrier.
/// A job has no holder between its runs, and shows the schedules of its idle replicas as waiters.
/// With the kind blocked, the waiters wait for another key below the name, which is shown as the holder.
/// With the kind oversized, the keys below the name exceed 2 MiB.
///
/// Includes those of etcdctl and of Go's client. A holder without a name is shown by its lease. The start
/// is not available on etcd. Reads the names of all keys, so pass a prefix or --recorded in a large store.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot locks
  folkmoot locks jobs/ -w json                     with leases and all waiters")]
pub struct LocksArgs {
    /// Only names with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Read only recorded names: elections, jobs, groups, queues, and locks with a wait of over 5 s (experimental)
    #[arg(long)]
    recorded: bool,
}

/// Print the value that the leader of an election has published
///
/// Exits with code 1 if the election has no leader.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot leader scheduler
  folkmoot leader scheduler -w json                with key and fencing token")]
pub struct LeaderArgs {
    /// Name of the election
    name: String,
}

/// Returns the name of a holder or waiter for the table, or its lease if it has no name.
fn owner(contender: &Contender) -> String {
    if contender.owner.is_empty() {
        return format!("lease:{:x}", contender.lease);
    }
    list::short(&String::from_utf8_lossy(&contender.owner))
}

/// Returns `None` if the lock is vacant, as a job is between its runs.
fn holder(lock: &LockStatus) -> Option<&Contender> {
    let is_vacant = lock.holder.lease == 0 && lock.holder.owner.is_empty();
    if is_vacant { None } else { Some(&lock.holder) }
}

/// Returns the fencing token of the holder; `None` without a holder that has a lease.
fn token(lock: &LockStatus) -> Option<i64> {
    (lock.holder.lease != 0).then_some(lock.holder.revision)
}

fn row(lock: &LockStatus) -> [String; 6] {
    let owners: Vec<_> = lock.waiters.iter().map(owner).collect();
    let waiters = match owners.len() {
        0 => "0".to_owned(),
        count => list::short(&format!("{count}: {}", owners.join(", "))),
    };

    [
        lock.name.clone(),
        lock.kind.clone(),
        holder(lock).map(owner).unwrap_or_default(),
        list::time(lock.since_ms),
        token(lock).map(|token| token.to_string()).unwrap_or_default(),
        waiters,
    ]
}

fn contender_document(contender: &Contender) -> Value {
    json!({ "owner": String::from_utf8_lossy(&contender.owner), "lease": format!("{:x}", contender.lease) })
}

fn document(lock: &LockStatus) -> Value {
    json!({
        "name": lock.name, "kind": lock.kind, "holder": holder(lock).map(contender_document),
        "since_ms": lock.since_ms, "token": token(lock),
        "waiters": lock.waiters.iter().map(contender_document).collect::<Value>(),
    })
}

/// Returns the names of all locks in the store, as a hint after a prefix has matched none.
async fn names(store: &Client) -> folkmoot_client::Result<Vec<String>> {
    let mut names: Vec<_> = store.locks("").await?.into_iter().map(|lock| lock.name).collect();
    names.dedup();
    Ok(names)
}

impl LocksArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?;
        let locks = if self.recorded {
            log_warnings();
            let recipes = store.recipes(&self.prefix).await?;
            let ranges = recipes.iter().map(|(name, _)| Keys::prefix(format!("{name}/"))).collect();
            store.locks_in(ranges, usize::MAX).await?
        } else {
            store.locks(&self.prefix).await?
        };

        if locks.is_empty() {
            let others =
                if self.prefix.is_empty() || self.recorded { Ok(Vec::new()) } else { names(&store).await };
            note_empty("no held lock or election found", "others", others);
        }

        let titles = ["NAME", "KIND", "HOLDER", "SINCE", "TOKEN", "WAITERS"];
        context.printer.print_list(titles, locks.iter().map(row), || locks.iter().map(document).collect())
    }
}

impl LeaderArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let Some(leader) = context.store().await?.leader(&self.name).await? else {
            return Err(Failure::new(format!(
                "election has no leader, `folkmoot locks{}` lists all that have one; name={:?}",
                environment::flag(),
                self.name
            )));
        };

        let key = String::from_utf8_lossy(&leader.key);
        let value = String::from_utf8_lossy(&leader.value);
        context.printer.print(
            || plain::lines([&leader.value]),
            || json!({ "key": key, "value": value, "token": leader.token }),
        )
    }
}
