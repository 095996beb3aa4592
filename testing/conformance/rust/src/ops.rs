//! Implements the operations of the conformance protocol (`testing/conformance/README.md`) with the Rust client.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::recipes::config::{ConfigWatch, Lookup};
use folkmoot_client::recipes::registry as reg;
use folkmoot_client::{
    AcquireOptions, Client, Compare, ConsumedMessage, Delete, Error, FencingToken, Get, Guard, Is,
    JobOptions, Keys, Leadership, Message, MissedTicks, Observer, Op, Partition, Put, ReceiveOptions,
    Session, Stm, Tenure, Tick, Tls, Txn, View, Watcher,
};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Mutex as AsyncMutex;

use crate::show;

/// The error of work that a scenario makes fail.
const WORK_ERROR: &str = "boom";

/// Failure of an operation.
#[derive(Debug)]
pub enum Failure {
    /// An error returned by the client library.
    Error(Value),
    /// The request is invalid. This always fails the scenario.
    Fault(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Error(show::error(&error))
    }
}

type OpResult<T = Value> = Result<T, Failure>;

fn fault<T>(text: impl Into<String>) -> OpResult<T> {
    Err(Failure::Fault(text.into()))
}

/// A resource that outlives the operation that opened it.
#[allow(clippy::large_enum_variant, reason = "each resource is in an `Arc` of its own")]
enum Resource {
    Lock(Guard),
    Lead(Leadership),
    Message(Message),
    View(View),
    Registration(AsyncMutex<reg::Registration>),
    Balancer(reg::Balancer),
    Watch(AsyncMutex<Watcher>),
    Observer(AsyncMutex<Observer>),
    Subscription(AsyncMutex<reg::Subscription>),
    Config(AsyncMutex<ConfigWatch<show::Settings>>),
    States(AsyncMutex<folkmoot_client::session::StateWatch>),
}

macro_rules! as_a {
    ($kind:ident, $open:expr) => {
        match $open {
            Resource::$kind(it) => it,
            _ => return fault(concat!("handle is not a ", stringify!($kind))),
        }
    };
}

/// The client of this process, its session and its open resources.
#[derive(Default)]
pub struct Actor {
    client: Mutex<Option<Client>>,
    session: Mutex<Option<Session>>,
    folder: Mutex<String>,
    open: Mutex<HashMap<String, Arc<Resource>>>,
}

/// Arguments of an operation. Missing texts and lists are empty, missing flags are false.
#[derive(Clone, Copy)]
struct Args<'a>(&'a Value);

impl<'a> Args<'a> {
    fn text(self, name: &str) -> &'a str {
        self.0[name].as_str().unwrap_or_default()
    }
    fn number(self, name: &str) -> Option<i64> {
        self.0[name].as_i64()
    }
    fn seconds(self, name: &str, default: f64) -> Duration {
        Duration::from_secs_f64(self.0[name].as_f64().unwrap_or(default))
    }
    fn flag(self, name: &str) -> bool {
        self.0[name].as_bool().unwrap_or_default()
    }
    fn list(self, name: &str) -> &'a [Value] {
        self.0[name].as_array().map_or(&[], Vec::as_slice)
    }
    fn or_default<T: serde::de::DeserializeOwned + Default>(self, name: &str) -> T {
        T::deserialize(&self.0[name]).unwrap_or_default()
    }
    fn duration(self, name: &str) -> Option<Duration> {
        self.0[name].as_f64().map(Duration::from_secs_f64)
    }
    fn acquire(self) -> AcquireOptions {
        let ttl = self.duration("ttl");
        let timeout = self.duration("timeout");
        AcquireOptions { value: self.text("value").to_owned().into(), ttl, timeout }
    }
    fn receive(self) -> ReceiveOptions {
        ReceiveOptions {
            ttl: self.duration("ttl"),
            timeout: self.duration("timeout"),
            retry_delay: self.duration("retry_delay"),
            max_attempts: self.or_default("max_attempts"),
            time_limit: self.duration("time_limit"),
            grace: self.duration("grace"),
        }
    }
    fn filter(self) -> reg::Filter {
        let a = Args(&self.0["filter"]);
        let version = a.or_default("version");
        let zone = a.or_default("zone");
        reg::Filter { version, zone, tags: a.or_default("tags"), attrs: a.or_default("attrs") }
    }
    fn keys(self) -> Keys {
        self.0["prefix"].as_str().map_or_else(|| Keys::one(self.text("key")), Keys::prefix)
    }
    fn put(self) -> Put {
        Put::new(self.text("key"), self.text("value"))
    }
    fn lease(self) -> OpResult<i64> {
        i64::from_str_radix(self.text("lease"), 16).or_else(|error| fault(format!("invalid lease: {error}")))
    }
}

impl Actor {
    fn client(&self) -> OpResult<Client> {
        self.client.lock().clone().map_or_else(|| fault("hello must be the first call"), Ok)
    }
    fn session(&self) -> OpResult<Session> {
        self.session.lock().clone().map_or_else(|| fault("the actor has no session"), Ok)
    }
    fn open(&self, a: Args) -> OpResult<Arc<Resource>> {
        let open = self.open.lock().get(a.text("handle")).cloned();
        open.map_or_else(|| fault(format!("unknown handle={:?}", a.text("handle"))), Ok)
    }
    fn take(&self, a: Args) -> OpResult<Resource> {
        let open = self.open(a)?;
        self.open.lock().remove(a.text("handle"));
        Arc::try_unwrap(open).or_else(|_| fault(format!("in use handle={:?}", a.text("handle"))))
    }
}

/// Executes an operation.
pub async fn run(actor: &Actor, op: &str, args: &Value, save: &Value) -> OpResult {
    let a = Args(args);
    if op == "hello" {
        return hello(actor, a).await;
    }
    if let Some(open) = open(actor, op, a).await? {
        let result = match &open {
            Resource::Lock(guard) => show::token(&guard.token()),
            Resource::Lead(lead) => show::token(&lead.token()),
            Resource::Message(it) => json!({ "value": show::text(&it.value), "attempt": it.attempt }),
            Resource::Registration(one) => json!({ "id": one.lock().await.id() }),
            _ => json!({}),
        };
        let Some(save) = save.as_str() else { return fault(format!("{op} requires save")) };
        actor.open.lock().insert(save.into(), Arc::new(open));
        return Ok(result);
    }
    let client = actor.client()?;
    let registry = client.registry(a.text("namespace")).matching(a.filter());
    let config = client.config(a.text("namespace"));
    Ok(match op {
        "kv.put" => {
            let put = match a.text("lease") {
                "" => a.put(),
                "session" => a.put().lease(actor.session()?.lease()),
                _ => a.put().lease(a.lease()?),
            };
            let done = client.put_with(if a.flag("prev") { put.prev() } else { put }).await?;
            json!({ "revision": done.header.revision, "prev": done.prev.as_ref().map(show::kv) })
        }
        "kv.get" => {
            let get = Get::new(a.keys()).limit(a.number("limit").unwrap_or(0));
            let get = get.at_revision(a.number("revision").unwrap_or(0));
            let got = client.get(if a.flag("serializable") { get.serializable() } else { get }).await?;
            let kvs: Vec<_> = got.kvs.iter().map(show::kv).collect();
            json!({ "revision": got.header.revision, "count": got.count, "more": got.more, "kvs": kvs })
        }
        "kv.delete" => {
            let done = client.delete(Delete::new(a.keys())).await?;
            json!({ "deleted": done.deleted, "revision": done.header.revision })
        }
        "kv.txn" => {
            let mut txn = Txn::new();
            for one in a.list("if") {
                txn = txn.when(compare(Args(one))?);
            }
            for one in a.list("then") {
                txn = txn.and_then(operation(one)?);
            }
            for one in a.list("else") {
                txn = txn.or_else(operation(one)?);
            }
            let done = client.commit(txn).await?;
            let parts: Vec<_> = done.responses.iter().map(show::response).collect();
            json!({ "succeeded": done.succeeded, "revision": done.header.revision, "responses": parts })
        }
        "lease.grant" => {
            let lease = client.lease_grant(a.seconds("ttl", 0.0)).await?;
            json!({ "id": format!("{:x}", lease.id), "ttl": lease.ttl.as_secs() })
        }
        "lease.revoke" => json!({ "existed": client.lease_revoke(a.lease()?).await? }),
        "session.check" => actor.session()?.check().map(|()| json!({}))?,
        "session.lost" => show::error(&actor.session()?.lost().await),
        "session.close" => actor.session()?.close().await.map(|()| json!({}))?,
        "session.lease" => json!({ "id": format!("{:x}", actor.session()?.lease()) }),
        "mutex.contenders" => {
            let line = actor.session()?.mutex(a.text("name")).contenders().await?;
            line.iter().map(show::contender).collect()
        }
        "mutex.run" => {
            let mutex = actor.session()?.mutex(a.text("name"));
            mutex.run(|token| work(&client, a, token)).await??
        }
        "client.with_lock" if a.flag("nested") => {
            show::token(&client.with_lock(a.text("name"), |_| client.lock(a.text("name"))).await??.token())
        }
        "client.with_lock" => client.with_lock(a.text("name"), |token| work(&client, a, token)).await??,
        "client.lead" if !a.text("down_while").is_empty() => {
            let reader = client.clone();
            let key = a.text("down_while").to_owned();
            let check = move || down_while(reader.clone(), key.clone());
            let work = |tenure: Tenure| work(&client, a, tenure.token());
            client.lead_with_health(a.text("name"), a.acquire(), check, work).await?
        }
        "client.lead" => {
            client.lead_with(a.text("name"), a.acquire(), |tenure| work(&client, a, tenure.token())).await?
        }
        "mutex.unlock" => json!({ "held": as_a!(Lock, actor.take(a)?).unlock().await? }),
        "election.run" => {
            let election = actor.session()?.election(a.text("name"));
            election.run(a.text("value"), |tenure| work(&client, a, tenure.token())).await??
        }
        "election.resign" => json!({ "held": as_a!(Lead, actor.take(a)?).resign().await? }),
        "election.proclaim" => {
            as_a!(Lead, &*actor.open(a)?).proclaim(a.text("value")).await.map(|()| json!({}))?
        }
        "election.leader" => client.leader(a.text("name")).await?.as_ref().map_or(Value::Null, show::leader),
        "guard.put" => {
            let txn = match &*actor.open(a)? {
                Resource::Lock(guard) => guard.txn(),
                open => as_a!(Lead, open).txn(),
            };
            json!({ "revision": txn.and_then(a.put()).commit().await?.header.revision })
        }
        "guard.check" => match &*actor.open(a)? {
            Resource::Lock(guard) => guard.check().map(|()| json!({}))?,
            open => as_a!(Lead, open).check().map(|()| json!({}))?,
        },
        "guard.lost" => match &*actor.open(a)? {
            Resource::Lock(guard) => show::error(&guard.lost().await),
            open => show::error(&as_a!(Lead, open).lost().await),
        },
        "guard.drop" | "stream.close" => actor.take(a).map(|_| json!({}))?,
        "registry.resolve" => show::instances(&registry.resolve(a.text("service")).await?),
        "registry.services" => json!({ "names": registry.services().await? }),
        "registration.health" => {
            let health = serde_json::from_value::<reg::Health>(a.0["health"].clone());
            let health = health.or_else(|error| fault(error.to_string()))?;
            as_a!(Registration, &*actor.open(a)?).lock().await.set_health(health);
            json!({})
        }
        "registration.drain" => {
            let grace = a.seconds("grace", 5.0);
            as_a!(Registration, &*actor.open(a)?).lock().await.drain(grace).await.map(|()| json!({}))?
        }
        "registration.deregister" => {
            let one = as_a!(Registration, actor.take(a)?).into_inner();
            one.deregister().await.map(|()| json!({}))?
        }
        "balancer.instances" => show::instances(&as_a!(Balancer, &*actor.open(a)?).instances()),
        "balancer.pick" => {
            let pick = as_a!(Balancer, &*actor.open(a)?).pick_for(a.text("key"))?;
            let id = pick.instance().id.clone();
            pick.done(&if a.text("failing") == id { Err(()) } else { Ok(()) });
            json!({ "id": id })
        }
        "config.get" => config
            .get_with(a.text("path"), &lookup(a)?)
            .await?
            .map_or(Value::Null, |item| show::text(&item).into()),
        "config.publish" => {
            let items = a.0["items"].as_object().into_iter().flatten();
            let publish =
                items.fold(config.publish().lookup(lookup(a)?), |publish, (path, value)| {
                    match value.as_str() {
                        Some(value) => publish.set(path, value),
                        None => publish.remove(path),
                    }
                });
            let publish = labels(a)
                .fold(publish.message(a.text("message")), |all, (name, value)| all.label(name, value));
            let based_on = a.number("based_on").map(|revision| publish.clone().based_on(revision));
            json!({ "revision": based_on.unwrap_or(publish).commit().await? })
        }
        "config.history" => json!(config.history().await?),
        "config.diff" => json!(config.diff(None, None, false).await?),
        "config.rollback" => json!(config.rollback(a.number("to"), "").await?),
        "config.promote" => json!(config.promote("").await?),
        "config.abort" => json!(config.abort("").await?),
        "config.set_schema" => {
            config.set_schema(Some(a.text("value"))).await?;
            json!(config.schema().await?)
        }
        "config.readers" => json!(config.readers().await?),
        "config.wait" => {
            let mut wait = config.wait(a.or_default("revision")).min_readers(a.or_default("min_readers"));
            if let Some(timeout) = a.duration("timeout") {
                wait = wait.timeout(timeout);
            }
            json!(wait.rollback_on_reject(true).finish().await?)
        }
        "client.configs" => json!(client.configs().await?),
        "client.locks" => client.locks("").await?.iter().map(show::lock).collect(),
        "config.current" => json!(&*as_a!(Config, &*actor.open(a)?).lock().await.current()),
        "stream.next" => next(&*actor.open(a)?).await?,
        "bye" => {
            let open: Vec<_> = actor.open.lock().drain().map(|(_, open)| open).collect();
            for open in open {
                if let Ok(Resource::Registration(one)) = Arc::try_unwrap(open) {
                    one.into_inner().deregister().await?;
                }
            }
            let session = actor.session.lock().take();
            if let Some(session) = session {
                session.close().await?;
            }
            client.close();
            json!({})
        }
        _ => return recipe(actor, &client, op, a).await,
    })
}

/// Executes an operation on a job, a group, a transaction, a view, a barrier or a queue.
async fn recipe(actor: &Actor, client: &Client, op: &str, a: Args<'_>) -> OpResult {
    let name = a.text("name");
    let count: u32 = a.or_default("count");
    Ok(match op {
        "client.every" => {
            let missed = match a.text("missed") {
                "all" => MissedTicks::All,
                "skip" => MissedTicks::Skip,
                _ => MissedTicks::Latest,
            };
            let time_zone = a.or_default("time_zone");
            let repeat = a.flag("repeat");
            let ttl = a.duration("ttl");
            let options = JobOptions {
                time_zone,
                missed,
                repeat,
                ttl,
                time_limit: a.duration("time_limit"),
                grace: None,
                retries: a.or_default("retries"),
                retry_delay: a.duration("retry_delay"),
            };
            let job = client.every_with(name, a.text("schedule"), options, |tick| run_tick(client, a, tick));
            match job.await? {}
        }
        "client.keep_leading" => client.lead(name, |tenure| keep_writing(a, tenure)).await?,
        "queue.consume" => match client.consume_with(name, a.receive(), |it| process(a, it)).await? {},
        "client.last_run" => json!(client.last_run(name).await?.as_ref().map(show::job_run)),
        "client.shards" => {
            match client.shards_with(name, count, a.duration("ttl"), |it| own_partition(a, it)).await? {}
        }
        "client.increment" => json!({ "value": client.increment(a.text("key"), a.or_default("by")).await? }),
        "client.stm" => match client.stm(|stm| increment_all(a, stm)).await {
            Err(Failure::Fault(text)) if text == WORK_ERROR => json!({ "raised": true }),
            value => json!({ "value": value? }),
        },
        "view.get" => json!(as_a!(View, &*actor.open(a)?).get(a.text("key"))?.as_ref().map(show::kv)),
        "view.snapshot" => {
            let all = as_a!(View, &*actor.open(a)?).snapshot()?;
            let kvs: Vec<_> = all.kvs.iter().map(show::kv).collect();
            json!({ "revision": all.revision, "stale": all.stale, "kvs": kvs })
        }
        "view.wait_for" => {
            as_a!(View, &*actor.open(a)?).wait_for(a.or_default("revision")).await.map(|()| json!({}))?
        }
        "view.close" => {
            as_a!(View, &*actor.open(a)?).close();
            json!({})
        }
        "barrier.hold" => json!({ "changed": client.hold_barrier(name).await? }),
        "barrier.release" => json!({ "changed": client.release_barrier(name).await? }),
        "barrier.wait" => client.wait_barrier(name, a.duration("timeout")).await.map(|()| json!({}))?,
        "barrier.double" => {
            client.double_barrier_with(name, count, a.acquire(), |token| work(client, a, token)).await??
        }
        "queue.enqueue" => client.enqueue(name, a.text("value")).await.map(|_| json!({}))?,
        "queue.ack" => as_a!(Message, actor.take(a)?).ack().await.map(|()| json!({}))?,
        "queue.release" => as_a!(Message, actor.take(a)?).release().await.map(|_| json!({}))?,
        _ => return fault(format!("there is no operation {op}")),
    })
}

async fn run_tick(
    client: &Client,
    a: Args<'_>,
    tick: Tick,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let key = format!("{}{}/{}", a.text("key"), tick.time_ms, tick.attempt);
    let begun = tick.txn().put(&key, a.text("value")).commit().await?.header.revision;
    if a.flag("hold") {
        client.watch(Keys::one(&key)).from_revision(begun + 1).open().await?.next().await.transpose()?;
    }
    if a.flag("fail") { Err(WORK_ERROR.into()) } else { Ok(()) }
}

async fn keep_writing(a: Args<'_>, tenure: Tenure) -> OpResult {
    loop {
        tenure.txn().put(a.text("key"), "").commit().await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn process(
    a: Args<'_>,
    message: ConsumedMessage,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let key = format!("{}{}/{}", a.text("key"), message.value.escape_ascii(), message.attempt);
    message.txn().put(key, "").commit().await?;
    match &message.value[..] {
        b"bad" => message.clone().reject(message.id),
        b"hang" => std::future::pending().await,
        value if value == WORK_ERROR.as_bytes() => return Err(WORK_ERROR.into()),
        _ => {}
    }
    Ok(())
}

async fn own_partition(a: Args<'_>, partition: Partition) -> Result<(), Error> {
    partition.txn().put(format!("{}{}", a.text("key"), partition.index), a.text("value")).commit().await?;
    std::future::pending().await
}

async fn increment_all(a: Args<'_>, stm: Stm) -> OpResult<i64> {
    let key = |index: u32| format!("{}{index}", a.text("prefix"));
    for key in (0..a.or_default("count")).map(key) {
        stm.put(&key, (read_number(&stm, &key).await? + 1).to_string());
    }
    if a.flag("fail") { fault(WORK_ERROR) } else { read_number(&stm, &key(0)).await }
}

async fn read_number(stm: &Stm, key: &str) -> OpResult<i64> {
    let number = stm.get(key).await?.map_or(Ok(0), |value| show::text(&value).parse());
    number.or_else(|_| fault(format!("value is not a number key={key}")))
}

fn lookup(a: Args<'_>) -> folkmoot_client::Result<Lookup> {
    let kind = a.0["kind"].as_str().map(str::parse).transpose()?;
    Ok(Lookup { kind, profile: a.0["profile"].as_str().map(Into::into) })
}

fn labels(a: Args<'_>) -> impl Iterator<Item = (&String, &str)> {
    a.0["attrs"].as_object().into_iter().flatten().filter_map(|(name, value)| Some((name, value.as_str()?)))
}

async fn hello(actor: &Actor, a: Args<'_>) -> OpResult {
    let endpoints = a.list("endpoints").iter().filter_map(Value::as_str);
    let mut builder = Client::builder().endpoints(endpoints).environment(a.text("environment"));
    if !a.text("password_command").is_empty() {
        builder = builder.auth_command(a.text("user"), a.text("password_command"));
    } else if !a.text("user").is_empty() {
        builder = builder.auth(a.text("user"), a.text("password"));
    }
    let files = Args(&a.0["tls"]);
    if !files.text("ca").is_empty() {
        let mut tls = Tls::from_files(files.text("ca"));
        if !files.text("cert").is_empty() {
            tls = tls.identity(files.text("cert"), files.text("key"));
        }
        builder = builder.tls(tls);
    }
    let client = if a.flag("lazy") { builder.connect_lazy()? } else { builder.connect().await? };
    if !a.0["ttl"].is_null() {
        let session = client.session().ttl(a.seconds("ttl", 0.0)).allow_short_ttl().open().await?;
        *actor.session.lock() = Some(session);
    }
    *actor.client.lock() = Some(client);
    a.text("folder").clone_into(&mut actor.folder.lock());
    Ok(json!({ "language": "rust", "version": env!("CARGO_PKG_VERSION") }))
}

/// Executes an operation that opens a resource; returns `None` for any other operation.
async fn open(actor: &Actor, op: &str, a: Args<'_>) -> OpResult<Option<Resource>> {
    let mutex = || {
        let mutex = actor.session()?.mutex(a.text("name"));
        let owner = a.text("owner");
        Ok::<_, Failure>(if owner.is_empty() { mutex } else { mutex.owner(owner) })
    };
    let registry = || {
        let registry =
            actor.client()?.registry(a.text("namespace")).matching(a.filter()).zone(a.text("zone"));
        Ok::<_, Failure>(match a.flag("cache") {
            true => {
                registry.cache_dir(&*actor.folder.lock()).cache_max_age(a.seconds("cache_max_age", 3600.0))
            }
            false => registry,
        })
    };
    Ok(Some(match op {
        "mutex.lock" => Resource::Lock(mutex()?.lock_delay(a.seconds("lock_delay", 0.0)).lock().await?),
        "client.lock" => {
            let client = actor.client()?;
            let name = a.text("name");
            let options = a.acquire();
            Resource::Lock(match a.text("mode") {
                "try" => client.try_lock_with(name, options).await?,
                "read" => client.read_lock_with(name, options).await?,
                "write" => client.write_lock_with(name, options).await?,
                "semaphore" => client.semaphore_with(name, a.or_default("limit"), options).await?,
                _ => client.lock_with(name, options).await?,
            })
        }
        "view.open" => Resource::View(actor.client()?.view(a.text("prefix")).await?),
        "queue.receive" => {
            Resource::Message(actor.client()?.receive_with(a.text("name"), a.receive()).await?)
        }
        "mutex.try_lock" => Resource::Lock(mutex()?.try_lock().await?),
        "election.campaign" => {
            Resource::Lead(actor.session()?.election(a.text("name")).campaign(a.text("value")).await?)
        }
        "election.observe" => Resource::Observer(actor.client()?.observe(a.text("name")).await?.into()),
        "session.states" => Resource::States(actor.session()?.watch_state().into()),
        "watch.open" => {
            let mut watch = actor.client()?.watch(a.keys());
            if let Some(from) = a.number("from") {
                watch = watch.from_revision(from);
            }
            Resource::Watch(if a.flag("prev") { watch.prev() } else { watch }.open().await?.into())
        }
        "registry.register" => {
            let mut instance = reg::Instance::new(a.text("service"), a.text("addr")).id(a.text("id"));
            instance.tags = a.or_default("tags");
            let weight = a.number("weight").map_or(100, |weight| weight as u32);
            let register = registry()?.register(instance.zone(a.text("zone")).weight(weight));
            let on_conflict = match a.text("on_conflict") {
                "takeover" => reg::OnConflict::Takeover,
                "suffix" => reg::OnConflict::Suffix,
                _ => reg::OnConflict::Fail,
            };
            let register = register.ttl(a.seconds("ttl", 15.0)).on_conflict(on_conflict);
            Resource::Registration(register.open().await?.into())
        }
        "registry.subscribe" => {
            Resource::Subscription(registry()?.subscribe(a.text("service")).await?.into())
        }
        "registry.subscribe_all" => Resource::Subscription(registry()?.subscribe_all().await?.into()),
        "registry.balancer" => {
            let policy = match a.text("policy") {
                "weighted_random" => reg::Policy::WeightedRandom,
                "p2c" => reg::Policy::P2c,
                "ring_hash" => reg::Policy::RingHash,
                _ => reg::Policy::RoundRobin,
            };
            Resource::Balancer(registry()?.balancer(a.text("service"), policy).await?)
        }
        "config.open" => {
            let mut open = actor.client()?.config(a.text("namespace")).typed::<show::Settings>();
            open = a
                .list("extends")
                .iter()
                .filter_map(Value::as_str)
                .fold(open, |open, base| open.extends(base));
            for profile in a.list("profiles").iter().filter_map(Value::as_str) {
                open = open.profile(profile);
            }
            open = labels(a).fold(open, |open, (name, value)| open.label(name, value));
            open = open.initial_timeout(a.seconds("initial_timeout", 5.0));
            open = if a.flag("validate") { open.validate(|_, new| new.validate()) } else { open };
            open = if a.flag("cache") { open.cache_dir(&*actor.folder.lock()) } else { open };
            Resource::Config(open.open().await?.into())
        }
        _ => return Ok(None),
    }))
}

/// Returns the next item of a stream, or null after the last one.
async fn next(stream: &Resource) -> OpResult {
    Ok(match stream {
        Resource::Watch(it) => json!(it.lock().await.next().await.transpose()?.as_ref().map(show::batch)),
        Resource::Observer(it) => show::leader_event(&it.lock().await.next().await?),
        Resource::Subscription(it) => show::service_event(&it.lock().await.next().await?),
        Resource::Registration(it) => {
            json!(it.lock().await.event().await.as_ref().map(show::registration_event))
        }
        Resource::Config(it) => show::config_event(&it.lock().await.next().await?),
        open => json!(as_a!(States, open).lock().await.next().await.map(show::state)),
    })
}

/// Work done while a lock or leadership is held: puts a key, which other actors can observe, and returns when one
/// of them deletes it.
async fn work(client: &Client, a: Args<'_>, token: FencingToken) -> OpResult {
    let begun = client.put(a.text("key"), "").await?.header.revision;
    client.watch(a.keys()).from_revision(begun + 1).open().await?.next().await.transpose()?;
    Ok(show::token(&token))
}

/// A health check that fails while this key exists.
async fn down_while(client: Client, key: String) -> reg::HealthReport {
    match client.get(Get::new(key)).await {
        Ok(found) if found.first().is_none() => reg::Health::Up.into(),
        _ => reg::Health::Down.because("stuck"),
    }
}

fn compare(a: Args) -> OpResult<Compare> {
    let is = match a.text("is") {
        "=" => Is::Equal,
        "!=" => Is::NotEqual,
        ">" => Is::Greater,
        "<" => Is::Less,
        other => return fault(format!("unknown comparison={other:?}")),
    };
    let number = a.number("to").unwrap_or_default();
    Ok(match a.text("target") {
        "value" => Compare::value(a.keys(), is, a.text("to")),
        "create_revision" => Compare::create_revision(a.keys(), is, number),
        "mod_revision" => Compare::mod_revision(a.keys(), is, number),
        "version" => Compare::version(a.keys(), is, number),
        other => return fault(format!("unknown comparison target={other:?}")),
    })
}

fn operation(one: &Value) -> OpResult<Op> {
    Ok(match one.as_object().and_then(|one| one.iter().next()).map(|(name, a)| (name.as_str(), Args(a))) {
        Some(("put", a)) => a.put().into(),
        Some(("get", a)) => Get::new(a.keys()).into(),
        Some(("delete", a)) => Delete::new(a.keys()).into(),
        _ => return fault("operation is not put, get or delete"),
    })
}
