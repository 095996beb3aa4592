//! A world is one scenario's test environment: a store, plus a fault-injecting proxy (a link) between each client and
//! each member. This module runs a scenario's operations on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_harness::{Faults, Proxy};
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::Refusal;
use crate::admin::Admin;
use crate::op::{Direction, Fault, Op, Selector, WITHIN_DEFAULT};
use crate::store::{ClientFiles, Kind, Options, SharedStore, Store};

const PAUSE: Duration = Duration::from_millis(20);

/// A store with its clients' links.
pub struct World {
    store: SharedStore,
    admin: Mutex<Admin>,
    links: Mutex<BTreeMap<String, Vec<Proxy>>>,
    /// Numbers of the paused members.
    paused: Mutex<std::collections::BTreeSet<usize>>,
    /// Client address of each member.
    addresses: Vec<std::net::SocketAddr>,
    /// The clients' certificate and key files; `None` without TLS.
    client_files: Option<ClientFiles>,
}

async fn blocking<T: Send + 'static>(
    store: &SharedStore,
    work: impl FnOnce(&mut Store) -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    let mut store = store.clone().lock_owned().await;
    let done = tokio::task::spawn_blocking(move || work(&mut store)).await;
    done.unwrap_or_else(|error| {
        Err(Refusal::failed(format!("an operation on the members panicked: {error}")))
    })
}

impl World {
    /// Starts a store, and waits until it has a leader.
    ///
    /// # Errors
    /// The number of members is not 1, 3 or 5, or the store does not start.
    pub async fn start(kind: Kind, options: Options) -> Result<Self, Refusal> {
        // On rare occasions, a new etcd cluster with TLS does not respond at all. The cause is unknown, so report the
        // logs and retry once.
        let mut retries = u32::from(options.tls && kind.is_etcd());
        let (store, admin) = loop {
            let kind = kind.clone();
            let options = options.clone();
            let started = tokio::task::spawn_blocking(move || Store::start(kind, options)).await;
            let store = started.unwrap_or_else(|error| Err(Refusal::failed(error.to_string())))?;
            let admin = Admin::new(store.admin_addresses());
            let Err(error) = admin.leader().await else { break (store, admin) };
            tracing::warn!("a new store has no leader; last log lines:\n{}", store.log_tails());
            retries = retries.checked_sub(1).ok_or(error)?;
        };
        let addresses = store.addresses();
        let client_files = store.client_files();
        Ok(Self {
            store: Arc::new(tokio::sync::Mutex::new(store)),
            admin: Mutex::new(admin),
            links: Mutex::default(),
            paused: Mutex::default(),
            addresses,
            client_files,
        })
    }

    /// Returns each member's direct client address, which bypasses the proxies and their faults.
    pub fn addresses(&self) -> &[std::net::SocketAddr] {
        &self.addresses
    }

    /// Returns the clients' certificate and key files if they must use TLS.
    pub fn client_files(&self) -> Option<&ClientFiles> {
        self.client_files.as_ref()
    }

    /// Closes all links and kills the members.
    pub async fn end(&self) {
        self.links.lock().clear();
        // SIGKILL, because a paused process does not handle SIGTERM.
        let done = blocking(&self.store, |store| {
            store.running().into_iter().try_for_each(|at| store.stop(at, false))
        });
        if let Err(error) = done.await {
            tracing::warn!(%error, "cannot stop a store");
        }
    }

    fn admin(&self) -> Admin {
        self.admin.lock().clone()
    }

    async fn index_of(&self, selector: Selector) -> Result<usize, Refusal> {
        match selector {
            Selector::Number(at) if at < self.addresses.len() => Ok(at),
            Selector::Number(at) => {
                Err(Refusal::wrong(format!("unknown member member={at} members={}", self.addresses.len())))
            }
            Selector::Leader => Ok(self.admin().leader().await?.0),
            Selector::Follower => {
                let (leader, members) = self.admin().leader().await?;
                let other = members.iter().find(|(at, _)| *at != leader);
                other.map(|(at, _)| *at).ok_or_else(|| Refusal::wrong("no follower"))
            }
        }
    }

    async fn optional_index_of(&self, selector: Option<Selector>) -> Result<Option<usize>, Refusal> {
        match selector {
            Some(selector) => self.index_of(selector).await.map(Some),
            None => Ok(None),
        }
    }

    /// Applies `change` to the links between `client` and `member`, and waits until it has taken effect. `None` selects
    /// all clients or all members.
    async fn each(
        &self,
        client: Option<&str>,
        member: Option<usize>,
        change: impl Fn(&Proxy),
    ) -> Result<Value, Refusal> {
        for settled in self.change_each(client, member, &change)? {
            settled.await;
        }
        Ok(json!({}))
    }

    fn change_each(
        &self,
        client: Option<&str>,
        member: Option<usize>,
        change: &dyn Fn(&Proxy),
    ) -> Result<Vec<impl Future<Output = ()> + Send + use<>>, Refusal> {
        let links = self.links.lock();
        let mut settled = Vec::new();
        if let Some(client) = client
            && !links.contains_key(client)
        {
            let known: Vec<_> = links.keys().collect();
            return Err(Refusal::wrong(format!("unknown client client={client:?} known={known:?}")));
        }
        let meant = links.iter().filter(|(name, _)| client.is_none_or(|client| client == *name));
        for (at, link) in meant.flat_map(|(_, links)| links.iter().enumerate()) {
            if member.is_none_or(|member| member == at) {
                change(link);
                settled.push(link.settled());
            }
        }
        Ok(settled)
    }

    /// Executes an operation and returns its result.
    ///
    /// # Errors
    /// The request is invalid, or the operation failed or did not complete in time.
    pub async fn run(&self, op: Op) -> Result<Value, Refusal> {
        match op {
            Op::Client { name } => {
                let mut ways = Vec::new();
                for address in &self.addresses {
                    ways.push(Proxy::open(*address).await?);
                }
                let scheme = if self.client_files.is_some() { "https" } else { "http" };
                let endpoints: Vec<_> =
                    ways.iter().map(|way| format!("{scheme}://{}", way.address())).collect();
                let mut links = self.links.lock();
                if links.contains_key(&name) {
                    return Err(Refusal::wrong(format!("client already exists client={name:?}")));
                }
                for (at, link) in ways.iter().enumerate() {
                    link.change(|faults| faults.paused = self.paused.lock().contains(&at));
                }
                links.insert(name, ways);
                Ok(json!({ "endpoints": endpoints, "tls": self.client_files }))
            }
            Op::DropStreams { client } => self.each(client.as_deref(), None, Proxy::drop_connections).await,
            Op::Partition { client, ways, member } => {
                let member = self.optional_index_of(member).await?;
                self.each(Some(&client), member, |link| {
                    link.change(|faults| {
                        faults.hold_to_store |= ways != Direction::FromStore;
                        faults.hold_from_store |= ways != Direction::ToStore;
                    });
                })
                .await
            }
            Op::Mute { after, .. } if after.is_empty() => Err(Refusal::wrong("mute requires a text")),
            Op::Mute { client, after } => {
                self.each(Some(&client), None, |link| link.mute_after(after.as_bytes())).await
            }
            Op::Muted { client } => {
                self.each(Some(&client), None, |_| {}).await?;
                until(WITHIN_DEFAULT, || async {
                    let waits = self.links.lock()[&client].iter().all(Proxy::awaits_marker);
                    if waits { Err("no request with the text".into()) } else { Ok(json!({})) }
                })
                .await
            }
            Op::Refuse { client, member } => {
                let member = self.optional_index_of(member).await?;
                self.each(Some(&client), member, |link| link.change(|faults| faults.refuse = true)).await
            }
            Op::Delay { client, ms } => {
                self.each(Some(&client), None, |link| {
                    link.change(|faults| faults.delay = Duration::from_millis(ms));
                })
                .await
            }
            Op::Heal { client } => {
                // A paused member stays paused.
                let heal = |faults: &mut Faults| *faults = Faults { paused: faults.paused, ..Faults::NONE };
                self.each(client.as_deref(), None, |link| link.change(heal)).await
            }
            Op::Connected { client, at_least, within } => {
                self.each(Some(&client), None, |_| {}).await?;
                until(within, || async {
                    let links = self.links.lock();
                    let open: usize = links[&client].iter().map(Proxy::connection_count).sum();
                    if open >= at_least { Ok(json!({ "count": open })) } else { Err(format!("count={open}")) }
                })
                .await
            }
            Op::Pause { member } => self.pause(member, true).await,
            Op::Resume { member } => self.pause(member, false).await,
            Op::Stop { member, leave } => {
                let at = self.index_of(member).await?;
                blocking(&self.store, move |store| store.stop(at, leave)).await?;
                Ok(json!({ "member": at }))
            }
            Op::Start { member } => {
                blocking(&self.store, move |store| store.start_members(&[member])).await?;
                self.admin().leader().await?;
                Ok(json!({}))
            }
            Op::Restart { member } => {
                let at = self.index_of(member).await?;
                self.restart(at).await?;
                Ok(json!({ "member": at }))
            }
            Op::Prepare {} => {
                let (member, peer_url) = blocking(&self.store, Store::prepare_member).await?;
                Ok(json!({ "member": member, "peer_url": peer_url }))
            }
            Op::Leader {} => Ok(json!({ "member": self.admin().leader().await?.0 })),
            Op::MoveLeader {} => {
                let (from, to) = self.admin().move_leader().await?;
                Ok(json!({ "from": from, "to": to }))
            }
            Op::Replace {} => self.rebuilt(Store::replace).await,
            Op::BackUp {} => self.rebuilt(Store::back_up).await,
            Op::Restore {} => self.rebuilt(Store::restore).await,
            Op::Compact {} => Ok(json!({ "revision": self.admin().compact().await? })),
            Op::Expire { prefix } => self.expire(&prefix).await,
            Op::Keys { prefix } => to_json(&self.admin().keys(&prefix, true).await?),
            Op::Put { key, value } => Ok(json!({ "revision": self.admin().put(&key, &value).await? })),
            Op::Delete { key, prefix } => {
                let (key, is_prefix) = match (key, prefix) {
                    (Some(key), None) => (key, false),
                    (None, Some(prefix)) => (prefix, true),
                    _ => return Err(Refusal::wrong("delete requires either a key or a prefix")),
                };
                // The empty prefix would match every key, and is more likely a mistake.
                if key.is_empty() {
                    return Err(Refusal::wrong("delete requires a key or a prefix that is not empty"));
                }
                let deleted = self.admin().delete(&key, is_prefix).await?;
                Ok(json!({ "deleted": deleted }))
            }
            Op::WaitUntil { prefix, count, value, within } => {
                if count.is_none() && value.is_none() {
                    return Err(Refusal::wrong("wait_until requires a count, a value, or both"));
                }
                until(within, || async {
                    let found = self.admin().keys(&prefix, true).await.map_err(|error| error.to_string())?;
                    let right = count.is_none_or(|count| found.count == count)
                        && value
                            .as_ref()
                            .is_none_or(|value| found.keys.iter().any(|key| key.value == *value));
                    if right {
                        to_json(&found).map_err(|error| error.to_string())
                    } else {
                        Err(format!("{found:?}"))
                    }
                })
                .await
            }
            Op::Leases { count, within } => {
                until(within, || async {
                    let leases = self.admin().leases().await.map_err(|error| error.to_string())?;
                    if leases.len() == count { Ok(json!({})) } else { Err(format!("leases={leases:?}")) }
                })
                .await
            }
            Op::Hourglass { seconds } => {
                // The store itself measures the time.
                let lease = format!("{:x}", self.admin().grant(seconds).await?);
                until(seconds as f64 * 3.0 + WITHIN_DEFAULT, || async {
                    let leases = self.admin().leases().await.map_err(|error| error.to_string())?;
                    if leases.contains(&lease) { Err("the lease still exists".into()) } else { Ok(json!({})) }
                })
                .await
            }
            Op::EnableAuth { password } => {
                let mut admin = self.admin();
                admin.enable_auth(&password).await?;
                *self.admin.lock() = admin;
                Ok(json!({ "user": "root" }))
            }
            Op::EndLogins {} => self.admin().end_logins().await.map(|()| json!({})),
            Op::Chaos { seed, times, faults } => self.chaos(seed, times, &faults).await,
            Op::Leaks { within, leases } => {
                until(within, || async {
                    let open: usize = self.links.lock().values().flatten().map(Proxy::connection_count).sum();
                    let left = if leases {
                        self.admin().leases().await.map_err(|error| error.to_string())?
                    } else {
                        Vec::new()
                    };
                    if open == 0 && left.is_empty() {
                        return Ok(json!({ "connections": 0, "leases": 0 }));
                    }
                    Err(format!("connections={open} leases={left:?}"))
                })
                .await
            }
        }
    }

    async fn restart(&self, at: usize) -> Result<(), Refusal> {
        blocking(&self.store, move |store| {
            store.stop(at, false)?;
            store.start_members(&[at])
        })
        .await?;
        self.admin().leader().await?;
        Ok(())
    }

    async fn rebuilt(&self, change: fn(&mut Store) -> Result<(), Refusal>) -> Result<Value, Refusal> {
        blocking(&self.store, change).await?;
        self.admin().leader().await?;
        Ok(json!({}))
    }

    async fn pause(&self, member: Option<Selector>, stop: bool) -> Result<Value, Refusal> {
        let which = match self.optional_index_of(member).await? {
            Some(at) => vec![at],
            None => (0..self.addresses.len()).collect(),
        };
        for at in which {
            blocking(&self.store, move |store| store.pause(at, stop)).await?;
            // An embedded member keeps running, but its clients can no longer reach it.
            self.each(None, Some(at), |link| link.change(|faults| faults.paused = stop)).await?;
            let mut paused = self.paused.lock();
            if stop {
                paused.insert(at)
            } else {
                paused.remove(&at)
            };
        }
        Ok(json!({}))
    }

    async fn expire(&self, prefix: &str) -> Result<Value, Refusal> {
        let keys = self.admin().keys(prefix, true).await?;
        let leases: std::collections::BTreeSet<_> =
            keys.keys.iter().filter_map(|key| key.lease.clone()).collect();
        if leases.is_empty() {
            return Err(Refusal::wrong(format!("no key with a lease has this prefix prefix={prefix:?}")));
        }
        for lease in &leases {
            let id = i64::from_str_radix(lease, 16).map_err(|error| Refusal::failed(error.to_string()))?;
            self.admin().revoke(id).await?;
        }
        Ok(json!({ "leases": leases }))
    }

    async fn chaos(&self, seed: u64, times: u32, faults: &[Fault]) -> Result<Value, Refusal> {
        let mut chance = ChaCha8Rng::seed_from_u64(seed);
        let mut done = Vec::new();
        for _ in 0..times {
            let Some(fault) = faults.choose(&mut chance) else {
                return Err(Refusal::wrong("chaos requires at least one fault"));
            };
            let moment = Duration::from_millis(chance.random_range(20..200));
            let clients: Vec<String> = self.links.lock().keys().cloned().collect();
            let client = clients.choose(&mut chance).cloned().unwrap_or_default();
            match fault {
                Fault::DropStreams => drop(self.each(None, None, Proxy::drop_connections).await?),
                Fault::Delay => {
                    let slow = |ms| {
                        move |link: &Proxy| link.change(|faults| faults.delay = Duration::from_millis(ms))
                    };
                    self.each(None, None, slow(30)).await?;
                    tokio::time::sleep(moment).await;
                    self.each(None, None, slow(0)).await?;
                }
                Fault::Partition => {
                    let hold = |held| {
                        move |link: &Proxy| {
                            link.change(|faults| {
                                (faults.hold_to_store, faults.hold_from_store) = (held, held)
                            });
                        }
                    };
                    self.each(Some(&client), None, hold(true)).await?;
                    tokio::time::sleep(moment).await;
                    self.each(Some(&client), None, hold(false)).await?;
                }
                Fault::MoveLeader => drop(self.admin().move_leader().await?),
                Fault::Restart => {
                    let at = chance.random_range(0..self.addresses.len());
                    self.restart(at).await?;
                }
            }
            done.push(format!("{fault:?}"));
            tokio::time::sleep(moment).await;
        }
        Ok(json!({ "faults": done }))
    }
}

fn to_json(value: &impl serde::Serialize) -> Result<Value, Refusal> {
    serde_json::to_value(value).map_err(|error| Refusal::failed(error.to_string()))
}

/// Calls `look` repeatedly until it succeeds, for at most `seconds`.
async fn until<F: Future<Output = Result<Value, String>>>(
    seconds: f64,
    look: impl Fn() -> F,
) -> Result<Value, Refusal> {
    let Ok(within) = Duration::try_from_secs_f64(seconds) else {
        return Err(Refusal::wrong(format!("expected a number of seconds within={seconds}")));
    };
    let until = Instant::now() + within;
    loop {
        match look().await {
            Ok(seen) => return Ok(seen),
            Err(last) if Instant::now() > until => {
                return Err(Refusal::failed(format!("timed out after {within:?}; last seen: {last}")));
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}
