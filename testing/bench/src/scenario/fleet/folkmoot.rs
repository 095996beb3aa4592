//! The fleet on Folkmoot: its members, records and leases.

mod agent;
mod group;

use std::collections::HashMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::mvccpb::KeyValue;
use prost::Message;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::agent::SimulatedAgent;
use self::group::{Progress, SimulatedGroup};
use super::FleetArgs;
use super::model::{Change, Id, Instance, PORT, host_name, residents_of_host, service_name};
use super::programs::{Agent, Process, reserve};
use super::store::{Backoff, Connections, Store, VOTERS, members_for, up_to};
use super::tally::Tally;
use crate::cluster::{Cluster, EARLY_JOIN_FLAG, Member, Program, Role, Side};
use crate::load::connect;
use crate::scenario::{Error, within};
use crate::wire::{CallError, Channel, Incoming, Method, frame};

/// The defaults of the SDK.
const TTL: Duration = Duration::from_secs(15);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
const KEEPALIVE_OVERDUE: Duration = Duration::from_millis(2500);
const KEEPALIVE_JITTER: Duration = Duration::from_millis(500);
const KEEPALIVE_BACKOFF_MAX: Duration = Duration::from_secs(1);
const FIRST_PAGE_KEYS: i64 = 128;

const PUTS_PER_TXN: usize = 100;
const JOIN_MAX: Duration = Duration::from_secs(60);
const NAMESPACE: &str = "services/default/";
const KEEPALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const TXN: &str = "/etcdserverpb.KV/Txn";
const RANGE: &str = "/etcdserverpb.KV/Range";

type SharedAgent = Arc<tokio::sync::Mutex<SimulatedAgent>>;

pub struct Folkmoot {
    program: PathBuf,
    work_dir: PathBuf,
    endpoints: Vec<String>,
    voters: Connections<Channel>,
    /// The state of each simulated agent by its host, which outlives a restart.
    agents: Mutex<HashMap<usize, SharedAgent>>,
    progress: Mutex<HashMap<usize, watch::Sender<Progress>>>,
    watched_records: usize,
    tally: Arc<Tally>,
}

impl Folkmoot {
    /// Starts three voters and an observer, with default limits. They end when the cluster is dropped.
    pub async fn start(args: &FleetArgs, tally: Arc<Tally>) -> Result<(Self, Cluster), Error> {
        let program = Program {
            side: Side::Folkmoot,
            path: args.folkmoot.clone(),
            work_dir: args.work_dir.clone(),
            flags: vec![EARLY_JOIN_FLAG.into()],
        };
        let mut cluster = Cluster::new(program.clone(), VOTERS)?;
        cluster.start().await?;
        let leader = cluster.leader().await?.index;
        let observer = cluster.add(leader, Role::Observer).await?;
        cluster.wait_until_serving(&observer, leader, JOIN_MAX).await?;

        let endpoints: Vec<_> = cluster.members().iter().map(Member::endpoint).collect();
        let voters = Connections::new(connect(&endpoints, 0..VOTERS).await?);
        let store = Self {
            program: program.path,
            work_dir: program.work_dir,
            endpoints,
            voters,
            agents: Mutex::default(),
            progress: Mutex::default(),
            watched_records: args.watched_records,
            tally,
        };
        Ok((store, cluster))
    }

    async fn call<R: Message + Default>(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> Result<R, Error> {
        self.voters.call(|channel| unary(channel, method, request)).await
    }

    fn progress(&self, host: usize) -> watch::Sender<Progress> {
        let registered = Progress { lease: lease(host), watched: self.watched_records, revision: 0 };
        let mut hosts = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        hosts.entry(host).or_insert_with(|| watch::Sender::new(registered)).clone()
    }

    fn agent(&self, host: usize, services: &[usize]) -> SharedAgent {
        let create = || {
            let mut records = residents_of_host(host);
            records.truncate(self.watched_records);
            Arc::new(SimulatedAgent::new(services, records, self.progress(host).subscribe()).into())
        };
        let mut agents = self.agents.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(agents.entry(host).or_insert_with(create))
    }

    /// Sends an overdue keepalive to another member too, as the SDK does.
    async fn hedge(&self, slow_member: usize, host: usize) -> Infallible {
        for member in members_for(slow_member, self.endpoints.len()).skip(1) {
            sleep(KEEPALIVE_OVERDUE).await;
            self.tally.counts().overdue_keepalives += 1;
            let request = pb::LeaseKeepAliveRequest { id: lease(host) };
            let call = async {
                unary::<()>(Channel::connect(&self.endpoints[member]).await?, KEEPALIVE, request).await
            };
            if let Err(error) = call.await {
                self.tally.failed(&error);
            }
        }
        std::future::pending().await
    }

    /// Renews the lease of a host at one member, until the lease is gone or the stream fails.
    async fn renew(&self, member: usize, host: usize, backoff: &mut Backoff) -> Result<(), Error> {
        let mut channel = Channel::connect(&self.endpoints[member]).await?;
        let (mut requests, mut responses) = channel.stream(&Method::new(KEEPALIVE)).await?;
        loop {
            requests.send(frame(&pb::LeaseKeepAliveRequest { id: lease(host) }))?;
            let response: pb::LeaseKeepAliveResponse = tokio::select! {
                response = within(KEEPALIVE_EVERY, next(&mut responses)) => response?,
                never = self.hedge(member, host) => match never {},
            };
            // Unlike the SDK, the host does not register again, so that the final count finds each loss.
            if response.ttl <= 0 {
                return Ok(());
            }
            *backoff = Backoff::default();

            // Reading during the pause detects a broken stream at once.
            let pause = KEEPALIVE_EVERY - KEEPALIVE_JITTER + up_to(2 * KEEPALIVE_JITTER);
            if let Ok(ended) = timeout(pause, next::<()>(&mut responses)).await {
                ended?;
            }
        }
    }
}

impl Store for Folkmoot {
    const NAME: &str = "Folkmoot";

    async fn leader(&self) -> Result<usize, Error> {
        for (index, channel) in connect(&self.endpoints, 0..VOTERS).await?.into_iter().enumerate() {
            let status: pb::StatusResponse = unary(channel, "/etcdserverpb.Maintenance/Status", ()).await?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(index);
            }
        }
        Err(Error::InvalidRun("the cluster has no leader".into()))
    }

    fn start_agent(&self, name: &str) -> Result<Agent, Error> {
        let [dns, http, xds] = reserve()?;
        let arguments = [
            "agent".to_owned(),
            "--on-demand".to_owned(),
            "--advertise-address=127.0.0.1".to_owned(),
            format!("--node={name}"),
            format!("--endpoints={}", self.endpoints.join(",")),
            format!("--dns-listen={dns}"),
            format!("--http-listen={http}"),
            format!("--xds-listen={xds}"),
        ];
        let process = Process::start(&self.program, &arguments, &self.work_dir, None)?;
        Ok(Agent { process, dns, http, xds: Some(xds) })
    }

    async fn add_host(&self, host: usize) -> Result<(), Error> {
        let grant = pb::LeaseGrantRequest { id: lease(host), ttl: TTL.as_secs() as i64 };
        self.call::<()>(GRANT, grant).await?;

        for instances in residents_of_host(host).chunks(PUTS_PER_TXN) {
            let success = instances
                .iter()
                .map(|instance| operation(*instance, Change::Register, lease(host)))
                .collect();
            self.call::<()>(TXN, pb::TxnRequest { success, ..Default::default() }).await?;
        }
        Ok(())
    }

    async fn keep_host(&self, host: usize) {
        let mut backoff = Backoff::default();
        for member in members_for(host, self.endpoints.len()) {
            let Err(error) = self.renew(member, host, &mut backoff).await else { return };
            self.tally.failed(&error);
            backoff.wait_at_most(KEEPALIVE_BACKOFF_MAX).await;
        }
    }

    fn restart_host(self: Arc<Self>, host: usize) -> impl Future<Output = ()> + Send {
        SimulatedGroup::new(self, host).run()
    }

    async fn remove_host(&self, host: usize) -> Result<(), Error> {
        self.call("/etcdserverpb.Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: lease(host) }).await
    }

    async fn write(&self, instance: Instance, change: Change) -> Result<(), Error> {
        let lease = self.progress(instance.host()).borrow().lease;
        let txn = pb::TxnRequest { success: vec![operation(instance, change, lease)], ..Default::default() };
        self.call(TXN, txn).await
    }

    async fn list(&self, service: usize) -> Result<Vec<Id>, Error> {
        let request = pb::RangeRequest { keys_only: true, ..range(service) };
        let response: pb::RangeResponse = self.call(RANGE, request).await?;
        Ok(response.kvs.iter().filter_map(id).collect())
    }

    async fn simulate_agent(self: Arc<Self>, host: usize, services: Vec<usize>) {
        let agent = self.agent(host, &services);
        let mut agent = agent.lock().await;
        agent.restart();
        for member in members_for(host, self.endpoints.len()) {
            let Err(error) = agent.follow(&self.endpoints[member], &self.tally).await;
            self.tally.failed(&error);
            agent.backoff.wait().await;
        }
    }
}

async fn unary<R: Message + Default>(
    mut channel: Channel,
    method: &'static str,
    request: impl Message,
) -> Result<R, CallError> {
    Ok(R::decode(channel.unary(&Method::new(method), frame(&request)).await?)?)
}

async fn next<R: Message + Default>(responses: &mut Incoming) -> Result<R, CallError> {
    let message = responses.next().await?;
    Ok(R::decode(message.ok_or_else(|| CallError::Transport("member ended the stream".into()))?)?)
}

/// Returns the lease of a host before its restart.
fn lease(host: usize) -> i64 {
    host as i64 + 1
}

fn id(kv: &KeyValue) -> Option<Id> {
    Id::parse(&kv.key[memchr::memrchr(b'/', &kv.key)? + 1..])
}

fn folder(service: usize) -> String {
    format!("{NAMESPACE}{}", service_name(service))
}

fn key(instance: Instance) -> Bytes {
    format!("{}/{}", folder(instance.service), instance.name()).into()
}

fn range(service: usize) -> pb::RangeRequest {
    let folder = folder(service);
    pb::RangeRequest {
        key: format!("{folder}/").into(),
        range_end: format!("{folder}0").into(),
        limit: FIRST_PAGE_KEYS,
        ..Default::default()
    }
}

fn operation(instance: Instance, change: Change, lease: i64) -> pb::RequestOp {
    use pb::request_op::Request;

    let key = key(instance);
    let put = |key, health| {
        let value = record(instance, health).into();
        Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
    };
    let request = match change {
        Change::Register => put(key, "UP"),
        Change::Drain => put(key, "DRAINING"),
        Change::Deregister => {
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
        }
    };
    pb::RequestOp { request: Some(request) }
}

/// Returns a record with the fields that the SDK writes. The real agents fail the run if they cannot read it.
fn record(instance: Instance, health: &str) -> String {
    format!(
        concat!(
            r#"{{"Op":0,"Addr":"{address}:{port}","Metadata":{{"v":1,"id":"{id}","service":"{service}","#,
            r#""namespace":"default","addr":"{address}","port":{port},"ports":{{}},"weight":100,"#,
            r#""health":"{health}","reported":"{health}","version":"1.2.3","zone":"","attrs":{{}},"tags":["http"],"#,
            r#""incarnation":"{incarnation:026X}","ttl":{ttl},"node":"{node}","since_ms":1798787842396}}}}"#,
        ),
        address = instance.address(),
        port = PORT,
        id = instance.name(),
        service = service_name(instance.service),
        health = health,
        incarnation = rand::random::<u64>(),
        ttl = TTL.as_secs(),
        node = host_name(instance.host()),
    )
}
