//! One run on one store: the registration, the start of the agents, the steady load, the faults and the final count.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::changes::{Changes, Consumer};
use super::model::{FOLLOWED, Fleet, hosts_of_block};
use super::programs::{Agent, Envoy, dig, invalid};
use super::results::{Phase, PhaseResults, Results, Usage};
use super::store::{Store, VOTERS};
use super::tally::Tally;
use super::{FleetArgs, Simulation};
use crate::scenario::{Error, within};

const REAL_AGENTS: usize = 3;
/// Simulated agents that make their first start together.
const WAVE_HOSTS: usize = 250;
/// Longest wait for one block to be registered, for the leader, and for the final count.
const STEP_MAX: Duration = Duration::from_secs(120);
/// Longest wait until all simulated agents follow all their services.
const RECOVERY_MAX: Duration = Duration::from_secs(180);
/// Longest wait until all records have moved, and their earlier leases have expired.
const TAKEOVER_MAX: Duration = Duration::from_secs(900);
const RECOVERY_POLL: Duration = Duration::from_millis(50);
/// Time for the last changes of one step to arrive before the next step.
const ARRIVAL_MARGIN: Duration = Duration::from_secs(2);
/// Concurrent reads of the final count.
const READERS: usize = 32;

pub struct Run<'a, S> {
    args: &'a FleetArgs,
    store: Arc<S>,
    tally: Arc<Tally>,
    /// Process ids by the index of the member; `None` after a kill.
    members: Vec<Option<u32>>,
    agents: Vec<Agent>,
    keepers: JoinSet<()>,
    simulated: JoinSet<()>,
    simulation: &'a Simulation,
    results: Results,
}

impl<'a, S: Store> Run<'a, S> {
    pub fn new(
        args: &'a FleetArgs,
        simulation: &'a Simulation,
        store: S,
        tally: Arc<Tally>,
        members: Vec<Option<u32>>,
    ) -> Self {
        Self {
            args,
            store: Arc::new(store),
            results: Results::new(S::NAME, Arc::clone(&tally)),
            tally,
            members,
            agents: Vec::new(),
            keepers: JoinSet::new(),
            simulated: JoinSet::new(),
            simulation,
        }
    }

    /// Measures as much of `goal` as is registered within `budget`. After an error, returns the results up to it.
    pub async fn measure(mut self, goal: Fleet, budget: Duration) -> Results {
        self.results.error = self.steps(goal, budget).await.err();
        self.simulated.shutdown().await;
        self.keepers.shutdown().await;
        self.results
    }

    async fn steps(&mut self, goal: Fleet, budget: Duration) -> Result<(), Error> {
        self.register(goal, budget).await?;
        let envoy = self.start_programs().await?;
        self.phase(Phase::Start).await?;
        if self.args.control {
            self.store.remove_host(0).await?;
            sleep(ARRIVAL_MARGIN).await;
        }

        let mut consumers: Vec<_> = self.agents.iter().map(|agent| Consumer::Dns(agent.dns)).collect();
        consumers.extend(envoy.as_ref().map(|envoy| Consumer::Envoy(envoy.admin)));
        let stop = CancellationToken::new();
        let changes = Changes {
            store: Arc::clone(&self.store),
            tally: Arc::clone(&self.tally),
            consumers,
            stop: stop.clone(),
        };
        let load = Arc::new(changes).run(self.results.fleet);
        let phases = async {
            let _stops_the_load = stop.drop_guard();
            self.phases_under_load().await
        };
        let ((), outcome) = tokio::join!(load, phases);
        outcome?;

        within(STEP_MAX, self.count()).await
    }

    async fn phases_under_load(&mut self) -> Result<(), Error> {
        self.phase(Phase::Steady).await?;
        sleep(ARRIVAL_MARGIN).await;

        if self.members.len() > VOTERS {
            self.phase(Phase::ObserverKilled).await?;
        }
        self.phase(Phase::LeaderKilled).await?;
        self.phase(Phase::AgentsRestarted).await
    }

    async fn register(&mut self, goal: Fleet, budget: Duration) -> Result<(), Error> {
        let start = Instant::now();
        for block in 0..goal.blocks {
            within(STEP_MAX, self.register_block(block)).await?;
            self.results.fleet.blocks += 1;
            self.results.registration = start.elapsed();
            if start.elapsed() > budget {
                break;
            }
        }
        println!("{}: registered in {:.1?}", self.results.name(), self.results.registration);
        Ok(())
    }

    async fn register_block(&mut self, block: usize) -> Result<(), Error> {
        let mut hosts = JoinSet::new();
        for host in hosts_of_block(block) {
            let store = Arc::clone(&self.store);
            hosts.spawn(async move { store.add_host(host).await.map(|()| host) });
        }

        while let Some(added) = hosts.join_next().await {
            let host = added.map_err(invalid)??;
            let store = Arc::clone(&self.store);
            self.keepers.spawn(async move { store.keep_host(host).await });
        }
        Ok(())
    }

    /// Starts the real agents, and Envoy at the first one.
    async fn start_programs(&mut self) -> Result<Option<Envoy>, Error> {
        for number in 0..REAL_AGENTS {
            let mut agent = self.store.start_agent(&format!("agent-{number}"))?;
            agent.prepare().await?;
            dig(agent.dns, 0).await?;
            self.agents.push(agent);
        }

        let Some(xds) = self.agents[0].xds else { return Ok(None) };
        Envoy::start(&self.args.envoy, &self.args.work_dir, xds).await.map(Some)
    }

    /// Causes the event of a phase, and measures until its time is over and all simulated agents have recovered.
    async fn phase(&mut self, phase: Phase) -> Result<(), Error> {
        match phase {
            Phase::Steady => {}
            Phase::ObserverKilled => self.kill(VOTERS)?,
            Phase::LeaderKilled => self.kill(within(STEP_MAX, self.store.leader()).await?)?,
            Phase::Start | Phase::AgentsRestarted => self.simulated.shutdown().await,
        }

        let start = Instant::now();
        self.tally.counts().read_bytes = 0;
        let members = Usage::of(self.members.iter().flatten().copied())?;
        let agents = Usage::of(self.agents.iter().map(|agent| agent.process.pid()))?;
        let generator = Usage::of([std::process::id()])?;

        let hosts = self.results.fleet.hosts();
        match phase {
            Phase::Start => {
                for first in (0..hosts).step_by(WAVE_HOSTS) {
                    self.await_subscriptions(first * FOLLOWED, start).await;
                    self.start_simulated_agents(first..hosts.min(first + WAVE_HOSTS));
                }
            }
            Phase::Steady => sleep(self.args.duration).await,
            Phase::ObserverKilled | Phase::LeaderKilled => sleep(self.args.fault_duration).await,
            Phase::AgentsRestarted => {
                self.restart_hosts().await;
                self.start_simulated_agents(0..hosts);
                sleep(self.args.fault_duration).await;
                self.await_takeover(start).await?;
            }
        }
        let expected = hosts * FOLLOWED;
        self.await_subscriptions(expected, start).await;

        let mut counts = self.tally.counts();
        let retries = std::mem::take(&mut counts.retries);
        let last_error = counts.last_error.take().unwrap_or_default();
        let overdue = std::mem::take(&mut counts.overdue_keepalives);
        println!(
            "  {}: {:.1?} overdue_keepalives={overdue} retries={retries} last_error={last_error:?}",
            phase.name(),
            start.elapsed()
        );

        let missing = expected.saturating_sub(counts.subscriptions);
        let recovered = counts.last_subscribed.filter(|_| missing == 0);
        self.results.phases.push(PhaseResults {
            phase,
            period: start..Instant::now(),
            recovery: recovered.and_then(|recovered| recovered.checked_duration_since(start)),
            takeover: counts.last_moved.map(|moved| moved - start),
            read_bytes: counts.read_bytes,
            members: Usage::since(&members)?,
            agents: Usage::since(&agents)?,
            generator: Usage::since(&generator)?,
        });
        if missing > 0 {
            return Err(invalid(format!(
                "agents lack {missing} of {expected} subscriptions after {RECOVERY_MAX:?}"
            )));
        }
        Ok(())
    }

    async fn await_subscriptions(&self, expected: usize, start: Instant) {
        while self.tally.counts().subscriptions < expected && start.elapsed() < RECOVERY_MAX {
            sleep(RECOVERY_POLL).await;
        }
    }

    /// Ends all keepalives, and starts the takeovers together.
    async fn restart_hosts(&mut self) {
        self.keepers.shutdown().await;
        let hosts = self.results.fleet.hosts();
        let barrier = Arc::new(Barrier::new(hosts));
        for host in 0..hosts {
            let takeover = Arc::clone(&self.store).restart_host(host);
            self.keepers.spawn_on(after(Arc::clone(&barrier), takeover), &self.simulation.groups);
        }
    }

    async fn await_takeover(&self, start: Instant) -> Result<(), Error> {
        loop {
            let unfinished = self.results.fleet.hosts() - self.tally.counts().restarted_hosts;
            // The control has its fault already, and need not wait for a TTL.
            if unfinished == 0 || self.args.control {
                return Ok(());
            }
            if start.elapsed() > TAKEOVER_MAX {
                return Err(invalid(format!(
                    "{unfinished} hosts have their earlier lease after {TAKEOVER_MAX:?}"
                )));
            }
            sleep(RECOVERY_POLL).await;
        }
    }

    fn start_simulated_agents(&mut self, hosts: Range<usize>) {
        let fleet = self.results.fleet;
        let barrier = Arc::new(Barrier::new(hosts.len()));
        for host in hosts {
            let agent = Arc::clone(&self.store).simulate_agent(host, fleet.followed_by(host));
            self.simulated.spawn_on(after(Arc::clone(&barrier), agent), &self.simulation.agents);
        }
    }

    /// Kills a member. Its process id cannot have been reused, because this process has not waited for it.
    fn kill(&mut self, member: usize) -> Result<(), Error> {
        let pid = self.members[member].take().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        kill_process(pid.ok_or_else(|| invalid("member is not running"))?, Signal::KILL).map_err(invalid)
    }

    /// Checks each service in the store. No resident is registered twice, so this finds each loss during the run.
    async fn count(&self) -> Result<(), Error> {
        let mut readers = JoinSet::new();
        for first in 0..READERS {
            let services = (first..self.results.fleet.services()).step_by(READERS);
            let store = Arc::clone(&self.store);
            let tally = Arc::clone(&self.tally);
            readers.spawn(async move {
                for service in services {
                    let ids = store.list(service).await?;
                    tally.counts().vanished_in_store.check(service, &ids);
                }
                Ok(())
            });
        }
        readers.join_all().await.into_iter().collect()
    }
}

/// Delays a task until all have arrived. A busy runtime admits the tasks of another thread only slowly, which would
/// spread their start.
async fn after(barrier: Arc<Barrier>, task: impl Future<Output = ()>) {
    barrier.wait().await;
    task.await;
}
