//! Runs one scenario: starts its store and its actors (SDK test processes), executes the steps, compares results and
//! cleans up.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, try_join_all};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use tokio::sync::OnceCell;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::adapter::{Adapter, Language};
use crate::control::Testd;
use crate::pattern::{mismatch, resolve};
use crate::scenario::{Expect, Expectation, Happening, Scenario, Step};
use crate::series::{Cancels, perform};

/// Default time limit of a step, in seconds.
pub const WITHIN: f64 = 20.0;
/// Time limit for the start of an actor. A JVM needs many seconds on a busy machine.
const START_MAX: Duration = Duration::from_secs(90);
const MOMENT: f64 = 0.1;
const PAUSE: Duration = Duration::from_millis(20);

/// The failed step and the reason.
#[derive(Debug)]
pub struct Failed {
    /// Where it failed: a step number, `step.branch.step` inside a parallel branch, `start` or `end`.
    pub at: String,
    pub why: String,
}

/// Result of an operation, or the client's error.
pub type Outcome = Result<Value, Value>;

/// A step that was started with `async`.
struct BackgroundStep {
    task: JoinHandle<Result<Outcome, String>>,
    /// Process and id of the call, if it can be cancelled.
    cancel: Option<(Arc<Adapter>, u64)>,
}

struct Actor {
    adapter: Arc<Adapter>,
    /// Operations that the actor's SDK leaves to other tools.
    delegated: Vec<String>,
    /// The Rust process that executes the delegated operations. The first of them starts it.
    delegate: OnceCell<Arc<Adapter>>,
    /// The actor's `endpoints`, `tls` and `environment`. The delegate uses them too, so that the same faults apply to it.
    connection: Map<String, Value>,
    /// Whether the scenario has killed the process.
    gone: Mutex<bool>,
}

impl Actor {
    /// Returns the process that executes an operation.
    async fn adapter_for(&self, op: &str) -> Result<&Arc<Adapter>, String> {
        if !self.delegated.iter().any(|delegated| delegated == op) {
            return Ok(&self.adapter);
        }
        self.delegate.get_or_try_init(|| self.start_delegate()).await
    }

    async fn start_delegate(&self) -> Result<Arc<Adapter>, String> {
        let delegate = Adapter::start(&Language::built_in("rust")?, "delegate")?;
        let mut args = self.connection.clone();
        // The store may be unreachable at this step.
        args.insert("lazy".into(), json!(true));

        let hello = tokio::time::timeout(START_MAX, perform(&delegate, "hello", &args, None));
        let hello = hello.await.map_err(|_| "no response to the delegate's hello")??;
        hello.map_err(|error| format!("the delegate's hello failed: {error}"))?;
        Ok(Arc::new(delegate))
    }
}

/// The programs used to run a scenario's actors.
pub struct ActorLanguages {
    /// Languages under test; the actors of a scenario are assigned to them in turn.
    pub tested: Vec<Language>,
    /// A third-party client (etcdctl by default) for interoperability scenarios.
    pub foreign: Language,
}

/// A running scenario.
pub struct ScenarioRun {
    testd: Arc<Testd>,
    world: String,
    cancels: Cancels,
    actors: BTreeMap<String, Actor>,
    saved: Mutex<HashMap<String, Value>>,
    background: Mutex<HashMap<String, BackgroundStep>>,
}

impl ScenarioRun {
    /// Runs a scenario. Returns `Ok(Some(reason))` if an actor does not support one of its operations.
    pub async fn execute(
        testd: &Arc<Testd>,
        languages: &ActorLanguages,
        scenario: &Scenario,
        cancels: Cancels,
    ) -> Result<Option<String>, Failed> {
        let start = |why| Failed { at: "start".into(), why };
        let options = json!({
            "members": scenario.members, "tls": scenario.tls, "fast_elections": scenario.fast_elections,
        });
        let options = options.as_object().expect("is one");
        let created = testd.request("POST", "/worlds", options).await.map_err(start)?;
        let world = created["world"].as_str().unwrap_or_default().to_owned();
        let mut run = Self {
            testd: testd.clone(),
            world: world.clone(),
            cancels,
            actors: BTreeMap::new(),
            saved: Mutex::default(),
            background: Mutex::default(),
        };
        let played = async {
            let folder = tempfile::tempdir().map_err(|error| start(error.to_string()))?;
            if let Some(reason) = run.start_actors(languages, scenario, folder.path()).await.map_err(start)? {
                return Ok(Some(reason));
            }
            run.steps(String::new(), &scenario.steps).await?;
            run.tear_down(scenario).await.map_err(|why| Failed { at: "end".into(), why })?;
            Ok(None)
        };
        let played = played.await;
        // End every actor explicitly: one that was paused with SIGSTOP would otherwise keep its pipes open.
        for actor in run.actors.values() {
            actor.adapter.abandon().await;
        }
        let ended = testd.request("DELETE", &format!("/worlds/{world}"), &Map::new()).await;
        ended.map_err(|why| Failed { at: "end".into(), why }).and(played)
    }

    async fn ctl(&self, op: &str, args: &Map<String, Value>) -> Result<Value, String> {
        let path = format!("/worlds/{}/{op}", self.world);
        self.testd.request("POST", &path, args).await.map_err(|error| format!("{op}: {error}"))
    }

    /// Starts the actors. Returns a reason if one of them does not support an operation of the scenario.
    async fn start_actors(
        &mut self,
        languages: &ActorLanguages,
        scenario: &Scenario,
        folder: &std::path::Path,
    ) -> Result<Option<String>, String> {
        let mut turns = languages.tested.iter().cycle();
        for (name, wishes) in &scenario.actors {
            let ways = self.ctl("client", &Map::from_iter([("name".to_owned(), json!(name))])).await?;
            let mut args = wishes.as_object().cloned().unwrap_or_default();
            let foreign = args.remove("foreign").is_some_and(|foreign| foreign == json!(true));
            let language = if foreign { Some(&languages.foreign) } else { turns.next() };
            let language = language.ok_or("no language given")?;
            let adapter = Arc::new(Adapter::start(language, name)?);
            let late = args.remove("late").is_some_and(|late| late == json!(true));
            args.insert("endpoints".into(), ways["endpoints"].clone());
            args.insert("tls".into(), ways["tls"].clone());
            args.insert("folder".into(), json!(folder));
            self.saved.lock().insert(name.clone(), Value::Object(args.clone()));
            if !late {
                let hello = tokio::time::timeout(START_MAX, adapter.call("hello", &args, None));
                let hello = hello.await.map_err(|_| format!("no response to hello actor={name}"))??;
                let Some(result) = hello.get("result") else {
                    return Err(format!("hello failed actor={name}: {hello}"));
                };
                for op in scenario.ops() {
                    if let Some(reason) = result["cannot"].get(op).and_then(Value::as_str) {
                        return Ok(Some(format!("{}: {op}: {reason}", language.name)));
                    }
                }
            }
            let mut connection = ways.as_object().cloned().unwrap_or_default();
            connection.extend(args.remove_entry("environment"));
            let actor = Actor {
                adapter,
                delegated: language.scope.delegated.clone(),
                delegate: OnceCell::new(),
                connection,
                gone: Mutex::new(false),
            };
            self.actors.insert(name.clone(), actor);
        }
        Ok(None)
    }

    /// Removes all faults, ends the actors, and checks that they left nothing open in the store.
    async fn tear_down(&self, scenario: &Scenario) -> Result<(), String> {
        self.ctl("heal", &Map::new()).await?;
        for (name, actor) in &self.actors {
            if let Some(delegate) = actor.delegate.get() {
                delegate.end().await.map_err(|why| format!("delegate of {name}: {why}"))?;
            }
            if *actor.gone.lock() {
                continue;
            }
            let bye = async { actor.adapter.call("bye", &Map::new(), None).await };
            let bye = tokio::time::timeout(Duration::from_secs_f64(WITHIN), bye).await;
            let bye = bye.map_err(|_| format!("no response to bye actor={name}"))??;
            if bye.get("result").is_none() {
                return Err(format!("bye failed actor={name}: {bye}"));
            }
            actor.adapter.end().await.map_err(|why| format!("{name}: {why}"))?;
        }
        let args = json!({ "leases": !scenario.leaves_leases, "within": 30 });
        self.ctl("leaks", args.as_object().expect("is one")).await.map(drop)
    }

    fn resolve<T: serde::Serialize + serde::de::DeserializeOwned>(&self, value: &T) -> Result<T, String> {
        let value = serde_json::to_value(value).map_err(|error| error.to_string())?;
        let resolved = resolve(&value, &|name| self.saved.lock().get(name).cloned())?;
        serde_json::from_value(resolved).map_err(|error| error.to_string())
    }

    fn actor(&self, name: &str) -> Result<&Actor, String> {
        self.actors.get(name).ok_or_else(|| format!("unknown actor {name}"))
    }

    fn steps<'a>(&'a self, before: String, steps: &'a [Step]) -> BoxFuture<'a, Result<(), Failed>> {
        async move {
            for (number, step) in steps.iter().enumerate() {
                let at = format!("{before}{number}");
                if let Step::Parallel { parallel } = step {
                    let branch = |(number, branch): (usize, &'a Vec<Step>)| {
                        self.steps(format!("{at}.{number}."), branch)
                    };
                    try_join_all(parallel.iter().enumerate().map(branch)).await?;
                    continue;
                }
                self.step(step).await.map_err(|why| Failed { at, why })?;
            }
            Ok(())
        }
        .boxed()
    }

    async fn step(&self, step: &Step) -> Result<(), String> {
        match step {
            // The time limit applies to each cancel, because a flag sets their number.
            Step::Op { actor, op, args, .. } if op == "random.cancel" => {
                self.cancels.run(&self.actor(actor)?.adapter, &self.resolve(&json!(args))?).await
            }
            Step::Op { actor, op, args, r#async: true, expectation, .. } => {
                let args = self.resolve(args)?;
                let save = expectation.save.clone();
                let name = save.clone().ok_or("an async step requires save")?;
                let adapter = self.actor(actor)?.adapter_for(op).await?;
                let (id, answered) = adapter.begin(op, &args, save.as_deref()).await?;
                let op = op.clone();
                let task = tokio::spawn(async move { read(&op, answered.await.ok()) });
                self.background
                    .lock()
                    .insert(name, BackgroundStep { task, cancel: Some((adapter.clone(), id)) });
                Ok(())
            }
            Step::Op { actor, op, args, eventually, expectation, .. } => {
                let args = self.resolve(args)?;
                let adapter = self.actor(actor)?.adapter_for(op).await?;
                let Some(wanted) = eventually else {
                    let call = perform(adapter, op, &args, expectation.save.as_deref());
                    let start_max = (op == "hello").then_some(START_MAX.as_secs_f64());
                    let expectation =
                        &Expectation { within: expectation.within.or(start_max), ..expectation.clone() };
                    return self.check_outcome(expectation, self.within(expectation, call).await?);
                };
                let wanted = self.resolve(wanted)?;
                let wanted_error = wanted.get("error").map(code);
                let last = Mutex::new(Value::Null);
                let looking = async {
                    loop {
                        match perform(adapter, op, &args, expectation.save.as_deref()).await? {
                            Ok(result) if mismatch(&wanted, &result).is_none() => return Ok(Ok(result)),
                            Err(error)
                                if wanted_error
                                    .as_ref()
                                    .is_some_and(|wanted| mismatch(wanted, &error).is_none()) =>
                            {
                                return Ok(Ok(error));
                            }
                            Ok(other) | Err(other) => *last.lock() = other,
                        }
                        tokio::time::sleep(PAUSE).await;
                    }
                };
                let seen = self.within(expectation, looking).await;
                let seen =
                    seen.map_err(|why| format!("{why}; wanted {wanted}, last seen {}", last.lock()))?;
                self.check_outcome(expectation, seen)
            }
            Step::Collect { actor, collect, until, count, r#async, expectation } => {
                let until = until.as_ref().map(|until| self.resolve(until)).transpose()?;
                let adapter = &self.actor(actor)?.adapter;
                if *r#async {
                    return Err("collect cannot be async".into());
                }
                let items = Mutex::new(Vec::new());
                let collecting = self.collect(adapter, collect, until.as_ref(), count.unwrap_or(1), &items);
                let done = self.within(expectation, collecting).await;
                let done = done.map_err(|why| format!("{why}; seen so far {}", json!(*items.lock())))?;
                self.check_outcome(expectation, done)
            }
            Step::Ctl { ctl, args, r#async, expectation } => {
                let args = self.resolve(args)?;
                if !r#async {
                    let done = self.within(expectation, async { self.ctl(ctl, &args).await.map(Ok) }).await?;
                    return self.check_outcome(expectation, done);
                }
                let name = expectation.save.clone().ok_or("an async step requires save")?;
                let testd = self.testd.clone();
                let path = format!("/worlds/{}/{ctl}", self.world);
                let task = tokio::spawn(async move { testd.request("POST", &path, &args).await.map(Ok) });
                self.background.lock().insert(name, BackgroundStep { task, cancel: None });
                Ok(())
            }
            Step::Await { r#await, expectation } => {
                let begun = self.background.lock().remove(r#await);
                let begun = begun.ok_or_else(|| format!("unknown async step {}", r#await))?;
                let ended = async { begun.task.await.map_err(|error| error.to_string())? };
                let outcome = self.within(expectation, ended).await?;
                if let (Ok(result), None) = (&outcome, &expectation.save) {
                    self.saved.lock().insert(r#await.clone(), result.clone());
                }
                self.check_outcome(expectation, outcome)
            }
            Step::Pending { pending, r#for } => {
                let until = Instant::now() + Duration::from_secs_f64(r#for.unwrap_or(MOMENT));
                loop {
                    let begun = self.background.lock().get(pending).map(|begun| begun.task.is_finished());
                    match begun {
                        None => return Err(format!("unknown async step {pending}")),
                        Some(true) => return Err(format!("{pending} has ended")),
                        Some(false) if Instant::now() >= until => return Ok(()),
                        // Only a step that keeps running until the time is up counts as pending.
                        Some(false) => tokio::time::sleep(PAUSE).await,
                    }
                }
            }
            Step::Cancel { cancel } => {
                let begun = self.background.lock().remove(cancel);
                let begun = begun.ok_or_else(|| format!("unknown async step {cancel}"))?;
                let Some((adapter, id)) = begun.cancel else {
                    return Err(format!("{cancel} cannot be cancelled"));
                };
                adapter.cancel(id).await?;
                let ended = tokio::time::timeout(Duration::from_secs_f64(WITHIN), begun.task).await;
                ended.map(drop).map_err(|_| format!("{cancel} did not end after it was cancelled"))
            }
            Step::Check { check, expect } => {
                let value: Value = self.resolve(&json!(format!("${check}")))?;
                mismatch(&self.resolve(expect)?, &value).map_or(Ok(()), Err)
            }
            Step::Process { actor, process } => {
                let actor = self.actor(actor)?;
                *actor.gone.lock() |= matches!(process, Happening::Kill);
                actor.adapter.happen(*process)
            }
            Step::Parallel { .. } => unreachable!("is handled by steps()"),
        }
    }

    async fn within<T>(
        &self,
        expectation: &Expectation,
        work: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let seconds = expectation.within.unwrap_or(WITHIN);
        let done = tokio::time::timeout(Duration::from_secs_f64(seconds), work).await;
        done.unwrap_or_else(|_| Err(format!("timed out after {seconds} s")))
    }

    async fn collect(
        &self,
        adapter: &Adapter,
        stream: &str,
        until: Option<&Value>,
        count: usize,
        items: &Mutex<Vec<Value>>,
    ) -> Result<Outcome, String> {
        let args = Map::from_iter([("handle".to_owned(), json!(stream))]);
        loop {
            let item = match read("stream.next", Some(adapter.call("stream.next", &args, None).await?))? {
                Ok(Value::Null) => return Ok(Err(json!({ "code": "CLOSED" }))),
                Ok(item) => item,
                Err(error) => return Ok(Err(error)),
            };
            let found = until.map(|until| mismatch(until, &item).is_none());
            items.lock().push(item);
            if found.unwrap_or(items.lock().len() >= count) {
                break;
            }
        }
        let items = items.lock().clone();
        let revisions: Vec<_> = items.iter().filter_map(|item| item["revision"].as_i64()).collect();
        let ordered = revisions.is_sorted_by(|before, after| before < after);
        let events: Vec<_> =
            items.iter().filter_map(|item| item["events"].as_array()).flatten().cloned().collect();
        Ok(Ok(json!({
            "count": items.len(), "last": items.last(), "ordered": ordered,
            "revisions": revisions, "events": events, "items": items,
        })))
    }

    /// Compares the outcome with the expected one, and saves the result if the step has a `save` name.
    fn check_outcome(&self, expectation: &Expectation, outcome: Outcome) -> Result<(), String> {
        match (&expectation.expect, &outcome) {
            (Some(Expect::Result(wanted)), Ok(result)) => {
                if let Some(why) = mismatch(&self.resolve(wanted)?, result) {
                    return Err(why);
                }
            }
            (Some(Expect::Error(wanted)), Err(error)) => {
                let wanted = code(&self.resolve(wanted)?);
                if let Some(why) = mismatch(&wanted, error) {
                    return Err(format!("unexpected error: {why}"));
                }
            }
            (None, Ok(_)) => {}
            (Some(Expect::Error(wanted)), Ok(result)) => {
                return Err(format!("expected an error: wanted {wanted}, got {result}"));
            }
            (_, Err(error)) => return Err(format!("failed: {error}")),
        }
        if let (Some(save), Ok(result)) = (&expectation.save, outcome) {
            self.saved.lock().insert(save.clone(), result);
        }
        Ok(())
    }
}

/// Converts an expected error to a pattern; a plain string is the error's code.
fn code(wanted: &Value) -> Value {
    if wanted.is_string() { json!({ "code": wanted }) } else { wanted.clone() }
}

/// Returns the result or the client's error from an actor's response. A fault of the actor itself is an `Err`, which
/// fails the scenario regardless of what the step expects.
pub fn read(op: &str, response: Option<Value>) -> Result<Outcome, String> {
    let Some(response) = response else {
        return Err(format!("the actor exited before it responded to {op}"));
    };
    if let Some(result) = response.get("result") {
        return Ok(Ok(result.clone()));
    }
    if let Some(error) = response.get("error") {
        return Ok(Err(error.clone()));
    }
    if response.get("cancelled").is_some() {
        return Ok(Err(json!({ "code": "CANCELLED" })));
    }
    Err(format!("fault of the actor op={op}: {response}"))
}
