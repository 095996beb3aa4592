//! Performs generated operations of all recipes in one environment, and checks that the others see none of them (C-22).

#![cfg(feature = "config")]

use std::any::Any;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use folkmoot_client::recipes::config::{Config, ConfigBuilder, ConfigWatch};
use folkmoot_client::recipes::registry::{Instance, Subscription};
use folkmoot_client::unstable::config::generate_key;
use folkmoot_client::unstable::environments::{PREFIX, prefix_of};
use folkmoot_client::{Access, Client, Get, Keys, Result, Watcher};
use futures_util::StreamExt as _;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::support::{Server, create_root, soon};

/// The name that all environments use for all their recipes.
const COMMON: &str = "a";
/// A name that only the acting environment uses.
const OTHER: &str = "b";
/// A check reads everything in each environment, so it costs far more than an operation.
const STEPS_PER_CHECK: usize = 7;
const SCHEMA: &str = r#"{"properties": {"token": {"writeOnly": true}}}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Put,
    Delete,
    Increment,
    Lock,
    Semaphore,
    WriteLock,
    Campaign,
    Barrier,
    Enqueue,
    Receive,
    Register,
    Publish,
    ReadConfig,
    DeleteConfig,
    Job,
    Shards,
}

use Operation::*;

#[rustfmt::skip]
const ALL: [Operation; 16] = [
    Put, Delete, Increment, Lock, Semaphore, WriteLock, Campaign, Barrier, Enqueue, Receive, Register, Publish,
    ReadConfig, DeleteConfig, Job, Shards,
];
/// What a bystander does first. None of these writes anything later.
const AT_REST: [Operation; 9] =
    [Put, Increment, Lock, Semaphore, WriteLock, Campaign, Barrier, Enqueue, Register];

/// The key and the cache directory, which all environments share.
struct Machine {
    folder: TempDir,
    recipient: String,
}

impl Machine {
    fn new() -> Self {
        let (key, recipient) = generate_key(false);
        let machine = Self { folder: tempfile::tempdir().unwrap(), recipient };
        std::fs::write(machine.folder.path().join("key"), key).unwrap();
        machine
    }

    fn config(&self, client: &Client, name: &str) -> Config {
        client.config(name).age_key_file(self.folder.path().join("key"))
    }

    fn reader(&self, client: &Client, name: &str) -> ConfigBuilder<Value> {
        self.config(client, name).typed().passive().cache_dir(self.folder.path().join("cache"))
    }

    fn cache_files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let clusters = std::fs::read_dir(self.folder.path().join("cache")).unwrap().flatten();
        let files = clusters.flat_map(|cluster| std::fs::read_dir(cluster.path()).unwrap().flatten());
        files.filter_map(|file| Some((file.path(), std::fs::read(file.path()).ok()?))).collect()
    }
}

/// A program in one environment. Each of its values contains its tag.
struct Program<'a> {
    client: Client,
    tag: String,
    machine: &'a Machine,
    held: BTreeMap<(Operation, &'static str), Box<dyn Any>>,
    steps: u32,
}

impl<'a> Program<'a> {
    fn new(client: Client, tag: &str, machine: &'a Machine) -> Self {
        Self { client, tag: tag.to_owned(), machine, held: BTreeMap::new(), steps: 0 }
    }

    /// Performs an operation, or releases what its last performance has acquired.
    async fn perform(&mut self, operation: Operation, name: &'static str) {
        if self.held.remove(&(operation, name)).is_some() {
            return;
        }
        self.steps += 1;
        let what = format!("{operation:?} {name} in {:?}", self.client.environment());
        let held = soon(&what, Box::pin(self.acquire(operation, name))).await;
        let held = held.unwrap_or_else(|error| panic!("{what}: {error}"));
        self.held.extend(held.map(|held| ((operation, name), held)));
    }

    async fn acquire(&self, operation: Operation, name: &str) -> Result<Option<Box<dyn Any>>> {
        let client = &self.client;
        let value = format!("{}-{}", self.tag, self.steps);
        let config = self.machine.config(client, name);
        let path = |folder: &str| format!("{folder}/{name}");
        match operation {
            Put => drop(client.put(path("keys"), value).await?),
            Delete => drop(client.delete(Keys::prefix("keys/")).await?),
            Increment => drop(client.increment(path("counters"), 1).await?),
            Lock => return hold(client.lock(&path("locks")).await?),
            Semaphore => return hold(client.semaphore(&path("semaphores"), 1).await?),
            WriteLock => return hold(client.write_lock(&path("rwlocks")).await?),
            Campaign => {
                let session = client.session().open().await?;
                return hold((session.election(path("leaders")).campaign(value).await?, session));
            }
            Barrier => {
                if !client.hold_barrier(&path("barriers")).await? {
                    client.release_barrier(&path("barriers")).await?;
                }
            }
            Enqueue => drop(client.enqueue(&path("queues"), value).await?),
            Receive => {
                client.enqueue(&path("queues"), value).await?;
                return hold(client.receive(&path("queues")).await?);
            }
            Register => {
                let instance = Instance::new(name, format!("{}:80", self.tag)).id(value);
                return hold(client.default_registry().register(instance).open().await?);
            }
            Publish => {
                let publish = config.publish().schema(Some(SCHEMA)).recipients([&self.machine.recipient]);
                publish.set("token", &value).set("plain", &value).commit().await?;
            }
            ReadConfig => {
                config.publish().set("read", value).commit().await?;
                return hold(self.machine.reader(client, name).open().await?);
            }
            DeleteConfig if config.exists().await? => config.delete(true).await?,
            DeleteConfig => {}
            Job | Shards => return hold(self.start_work(operation, name).await),
        }
        Ok(None)
    }

    /// Starts a job or a group in a task, and waits until its work runs.
    async fn start_work(&self, operation: Operation, name: &str) -> JoinSet<Result<Infallible>> {
        let (started, mut has_started) = mpsc::unbounded_channel();
        let work = move || {
            let _ = started.send(());
            pending::<Result<()>>()
        };
        let (client, name) = (self.client.clone(), name.to_owned());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            match operation {
                Job => client.every(&format!("jobs/{name}"), "1s", |_| work()).await,
                _ => client.shards(&format!("shards/{name}"), 2, |_| work()).await,
            }
        });
        has_started.recv().await.expect("the work runs");
        tasks
    }

    /// Returns all that the program can read and list.
    async fn observe(&self) -> Result<Vec<String>> {
        let client = &self.client;
        let config = self.machine.config(client, COMMON);
        let mut keys = client.get(Get::new(Keys::all())).await?.kvs;
        // To a client without an environment, the others are plain keys.
        keys.retain(|kv| client.environment().is_some() || !kv.key.starts_with(PREFIX.as_bytes()));

        Ok(vec![
            format!("keys {keys:?}"),
            format!("locks {:?}", client.locks("").await?),
            format!("recipes {:?}", client.recipes("").await?),
            format!("leader {:?}", client.leader(&format!("leaders/{COMMON}")).await?),
            format!("last run {:?}", client.last_run(&format!("jobs/{COMMON}")).await?),
            format!("messages {:?}", client.get(Get::prefix(format!("queues/{COMMON}/items/"))).await?.kvs),
            format!("services {:?}", client.service_summaries().await?),
            format!("instances {:?}", client.default_registry().resolve(COMMON).await?),
            format!("configurations {:?}", client.configs().await?),
            format!("decrypted {:?}", config.decrypt(config.items().await?.0).await?),
        ])
    }
}

fn hold(resource: impl Any) -> Result<Option<Box<dyn Any>>> {
    Ok(Some(Box::new(resource)))
}

/// A program that holds and follows everything under the common name, and does nothing more.
struct Bystander<'a> {
    program: Program<'a>,
    watcher: Watcher,
    subscription: Subscription,
    reader: ConfigWatch<Value>,
}

impl<'a> Bystander<'a> {
    async fn start(mut program: Program<'a>) -> Self {
        for operation in AT_REST.into_iter().chain([Publish]) {
            program.perform(operation, COMMON).await;
        }
        let client = &program.client;
        Self {
            reader: program.machine.reader(client, COMMON).open().await.unwrap(),
            subscription: client.default_registry().subscribe_all().await.unwrap(),
            watcher: client.watch(Keys::all()).open().await.unwrap(),
            program,
        }
    }

    /// Checks that the first change that it receives is its own.
    async fn check_streams(&mut self, foreign_tag: &str) {
        assert!(self.reader.current()["token"].as_str().unwrap().starts_with(&self.program.tag));

        self.program.perform(Register, "last").await;
        let is_outside = self.program.client.environment().is_none();
        let first = loop {
            let mut events = soon("an event", self.watcher.next()).await.unwrap().unwrap().into_iter();
            if let Some(event) =
                events.find(|event| !(is_outside && event.kv.key.starts_with(PREFIX.as_bytes())))
            {
                break event;
            }
        };
        assert!(first.kv.key.starts_with(b"services/default/last/"), "{first:?}");

        let mut events = String::new();
        while !events.contains("\"last\"") {
            events += &format!("{:?}", soon("an instance", self.subscription.next()).await.unwrap());
        }
        assert!(!events.contains(foreign_tag), "{events}");
    }
}

/// Lets `actor` perform each operation three times in a random order, while `client` works in the other `environments`.
async fn check_isolation(
    server: &mut Server,
    client: &Client,
    actor: Client,
    environments: [&str; 2],
    seed: u64,
) {
    let machine = &Machine::new();
    let mut bystanders = Vec::new();
    for name in environments {
        let program = Program::new(client.in_environment(name).unwrap(), &format!("theirs{name}x"), machine);
        bystanders.push(Bystander::start(program).await);
    }
    let mut before = Vec::new();
    for bystander in &bystanders {
        before.push(bystander.program.observe().await.unwrap());
    }
    let cache_files = machine.cache_files();
    assert_eq!(cache_files.len(), environments.len());

    let mut actor = Program::new(actor, "mine", machine);
    let mut script = Vec::from_iter(ALL.into_iter().flat_map(|op| [(op, COMMON), (op, COMMON), (op, OTHER)]));
    script.shuffle(&mut StdRng::seed_from_u64(seed));
    script.push((Publish, COMMON));
    for steps in script.chunks(STEPS_PER_CHECK) {
        for (operation, name) in steps {
            actor.perform(*operation, name).await;
        }

        for (bystander, before) in bystanders.iter().zip(&before) {
            for (now, before) in bystander.program.observe().await.unwrap().iter().zip(before) {
                assert_eq!(now, before, "after {steps:?}");
            }
        }
        let own = actor.observe().await.unwrap().join("\n");
        assert!(!own.contains("theirs"), "after {steps:?}: {own}");
        let files = machine.cache_files();
        assert!(
            cache_files.iter().all(|(path, content)| files.get(path) == Some(content)),
            "after {steps:?}"
        );
    }

    for bystander in &mut bystanders {
        bystander.check_streams(&actor.tag).await;
        check_secret_stays(&actor, &bystander.program).await;
        check_secret_stays(&bystander.program, &actor).await;
    }

    // Without the store, each environment starts with its own cache file, or not at all.
    server.kill();
    let offline = Client::builder().endpoints([server.endpoint()]).connect_lazy().unwrap();
    let open = async |name: &str| {
        let reader = machine.reader(&offline.in_environment(name).unwrap(), COMMON);
        reader.initial_timeout(Duration::from_millis(50)).open().await
    };
    for (name, bystander) in environments.iter().zip(&bystanders) {
        assert_eq!(open(name).await.unwrap().current(), bystander.reader.current());
    }
    assert!(open("unused").await.is_err());
}

/// Checks that the ciphertext of `owner` is refused by the readers and publishers of `other`, who have its key.
async fn check_secret_stays(owner: &Program<'_>, other: &Program<'_>) {
    let ciphertext = owner.client.config(COMMON).get("token").await.unwrap().unwrap();
    let config = other.machine.config(&other.client, COMMON);
    let migration = config.publish().recipients([&other.machine.recipient]).set("token", &ciphertext);

    let errors = [
        migration.commit().await.unwrap_err(),
        config.decrypt(vec![("token".into(), ciphertext)]).await.unwrap_err(),
    ];
    for error in errors {
        assert!(error.message().contains("not encrypted for this environment"), "{error}");
    }
}

on_each! {
    async fn c_22_no_operation_in_an_environment_reaches_another_or_a_client_without_one(server) {
        let client = server.client().await;
        let actor = client.in_environment("prod").unwrap();
        check_isolation(&mut server, &client, actor, ["", "prod-2"], 1).await;
    }

    async fn c_22_no_operation_without_an_environment_reaches_one(server) {
        let client = server.client().await;
        check_isolation(&mut server, &client, client.clone(), ["prod", "config"], 2).await;
    }

    async fn c_22_all_recipes_of_an_environment_need_only_the_permission_for_its_prefix(server) {
        let client = server.client().await;
        create_root(&client).await;
        let auth = client.auth();
        auth.role_add("prod").await.unwrap();
        auth.role_grant("prod", Keys::prefix(prefix_of("prod").unwrap()), Access::ReadWrite).await.unwrap();
        auth.user_add("prod", Some("secret")).await.unwrap();
        auth.user_grant_role("prod", "prod").await.unwrap();
        auth.enable().await.unwrap();

        let builder = Client::builder().endpoints([server.endpoint()]).auth("prod", "secret");
        let actor = builder.environment("prod").connect().await.unwrap();
        let root = server.root().await;
        assert!(actor.in_environment("pro").unwrap().get("keys/a").await.is_err());
        check_isolation(&mut server, &root, actor, ["", "pro"], 3).await;
    }

    /// The negative control: each recipe in turn gets a client of the wrong environment.
    async fn c_22_the_check_notices_each_operation_that_misses_its_environment(server) {
        let machine = &Machine::new();
        let client = server.client().await.in_environment("prod").unwrap();
        let bystander = Bystander::start(Program::new(client.clone(), "theirs", machine)).await;
        let mut faulty = Program::new(client, "mine", machine);

        for operation in ALL {
            let before = bystander.program.observe().await.unwrap();
            faulty.perform(operation, OTHER).await;
            assert_ne!(bystander.program.observe().await.unwrap(), before, "{operation:?}");
        }
    }
}
