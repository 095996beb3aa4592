//! Checks generated histories of logins against a model, on three real state machines and in virtual time.
//!
//! The members share a log, and each applies it only when it has to.

use std::cell::Cell;

use folkmoot_core::apply::Machine;
use folkmoot_core::codec;
use folkmoot_core::command::{EntryBuilder, Kind};
use folkmoot_core::env::MemoryEngine;
use folkmoot_core::mvcc::Options;
use folkmoot_core::node::{Bootstrap, bootstrap};
use folkmoot_core::raft::CommittedEntry;
use folkmoot_core::types::{LogIndex, MemberId, Term};
use folkmoot_proto::etcdserverpb as pb;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const MEMBERS: usize = 3;
const LEADER: usize = 0;
const USERS: [&str; 2] = ["ann", "bob"];
const SECOND_MS: u64 = 1000;
const TTL_MS: u64 = 30 * SECOND_MS;
/// How far the other members' knowledge of a token's last use may trail.
const REPORT_LAG_MS: u64 = TTL_MS / 10;
const OPTIONS: Options = Options { value_cache_bytes: 256 };

thread_local! {
    static NOW_MS: Cell<u64> = const { Cell::new(TTL_MS) };
}

type Log = Arc<Mutex<Vec<Command>>>;

struct Member {
    log: Log,
    engine: Arc<MemoryEngine>,
    machine: Mutex<Machine>,
    authenticator: Authenticator,
    has_started: bool,
    has_quorum: bool,
}

impl Member {
    fn start(log: Log, engine: Arc<MemoryEngine>) -> Self {
        let machine = Machine::load(engine.clone(), OPTIONS).unwrap();
        let config = Config { auth_token_ttl: Duration::from_millis(TTL_MS), ..Config::default() };
        let mut authenticator =
            Authenticator::new(machine.auth_reader(), machine.logins(), ClusterId(1), &config).unwrap();
        authenticator.tokens = Tokens::new(machine.logins(), &config, || NOW_MS.get());
        Self {
            log,
            engine,
            machine: Mutex::new(machine),
            authenticator,
            has_started: false,
            has_quorum: true,
        }
    }

    fn applied(&self) -> usize {
        self.machine.lock().applied().index.0 as usize
    }

    fn apply_log(&self) {
        for (position, command) in self.log.lock().iter().enumerate().skip(self.applied()) {
            let mut data = EntryBuilder::new(MemberId(1), 1);
            data.push(1, command);
            let index = LogIndex(position as u64 + 1);
            let entry =
                CommittedEntry { index, term: Term(1), conf_change: false, data: data.finish().into() };
            self.machine.lock().apply(entry, &|_, _, _| false, &mut Vec::new()).unwrap();
        }
    }

    fn commit(&self, command: Command) {
        self.log.lock().push(command);
        self.apply_log();
    }

    fn store(&self) {
        self.machine.lock().take_rows().write_to(&*self.engine).unwrap();
    }

    fn install_snapshot(&self, sender: &Self) {
        sender.apply_log();
        sender.store();

        let mut machine = self.machine.lock();
        machine.store_mut().close();
        self.engine.replace_with(&sender.engine);
        machine.reload(OPTIONS).unwrap();
    }

    async fn check(&self, token: &str) -> Result<(), CallError> {
        self.authenticator.identity(self, token).await.map(drop)
    }
}

impl Replica for Member {
    fn has_started(&self) -> bool {
        self.has_started
    }

    async fn catch_up(&self) -> Result<(), CallError> {
        if !self.has_quorum {
            return Err(Error::Timeout.into());
        }
        self.apply_log();
        Ok(())
    }

    async fn commit_expiry(&self, command: Command) -> Result<(), CallError> {
        self.commit(command);
        Ok(())
    }
}

/// What the documentation promises about a token.
struct ModelToken {
    text: String,
    user: &'static str,
    last_use_ms: u64,
    /// The last use at each member since its restart.
    uses_ms: [u64; MEMBERS],
    /// The token must work everywhere until a TTL after this time.
    promised_ms: u64,
    /// Length of the log when the token was invalidated or first refused.
    ended_at: Option<usize>,
}

struct History {
    seed: u64,
    log: Log,
    members: [Member; MEMBERS],
    tokens: Vec<ModelToken>,
}

fn add_user(name: &str) -> Command {
    codec::auth::user_add(pb::AuthUserAddRequest { name: name.into(), ..Default::default() })
}

impl History {
    fn new() -> Self {
        let log = Log::default();
        let members = std::array::from_fn(|_| {
            let engine = Arc::new(MemoryEngine::new());
            bootstrap(&*engine, &Bootstrap { cluster_id: ClusterId(1), members: Vec::new() }).unwrap();
            Member::start(Arc::clone(&log), engine)
        });
        let mut history = Self { seed: 0, log, members, tokens: Vec::new() };

        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        history.change_users(&[], [add_user("root"), codec::auth::encode(Kind::UserGrantRole, &grant)]);
        history.change_users(&[], USERS.map(add_user));
        history.change_users(&[], [Command::new(Kind::AuthEnable, "")]);
        (0..MEMBERS).for_each(|at| history.catch_up(at));
        history
    }

    /// Commits commands that must end the logins of the `affected` users.
    fn change_users(&mut self, affected: &[&str], commands: impl IntoIterator<Item = Command>) {
        let mut log = self.log.lock();
        log.extend(commands.into_iter().map(|command| command.by(Caller::Member)));
        for token in self.tokens.iter_mut().filter(|token| affected.contains(&token.user)) {
            token.ended_at.get_or_insert(log.len());
        }
    }

    fn catch_up(&mut self, at: usize) {
        self.members[at].apply_log();
        self.members[at].has_started = true;
    }

    /// Kills a member, and starts it from the rows that it last stored.
    fn restart(&mut self, at: usize) {
        self.members[at] = Member::start(Arc::clone(&self.log), Arc::clone(&self.members[at].engine));
        for token in &mut self.tokens {
            token.uses_ms[at] = 0;
        }
    }

    fn log_in(&mut self, at: usize, user: &'static str) {
        self.catch_up(at);
        let authenticator = &self.members[at].authenticator;
        let (text, login) =
            authenticator.new_simple_token(user, &authenticator.load(), LoginTerms::default());
        self.members[at].commit(login);

        let now_ms = NOW_MS.get();
        self.tokens.push(ModelToken {
            text,
            user,
            last_use_ms: now_ms,
            uses_ms: [0; MEMBERS],
            promised_ms: now_ms,
            ended_at: None,
        });
    }

    /// Sends a request, and compares the verdict with the model.
    async fn request(&mut self, at: usize, number: usize) {
        let now_ms = NOW_MS.get();
        let member = &self.members[at];
        let token = &mut self.tokens[number];

        let is_accepted = member.check(&token.text).await.is_ok();

        if is_accepted {
            // Like a write, an end takes effect on a running member once that member has applied it.
            let may_miss = |end| member.has_started && member.applied() < end;
            assert!(token.ended_at.is_none_or(may_miss), "an ended token works; seed={}", self.seed);
            assert!(now_ms < token.last_use_ms + TTL_MS, "an idle token works; seed={}", self.seed);
            token.last_use_ms = now_ms;
            token.uses_ms[at] = now_ms;
        } else if token.ended_at.is_none() {
            assert!(
                now_ms >= token.promised_ms.max(token.uses_ms[at]) + TTL_MS,
                "a token in use is refused; seed={}",
                self.seed
            );
            token.ended_at = Some(self.log.lock().len());
        }
    }

    /// Lets time pass, in which the members report once a second.
    async fn pass(&mut self, time_ms: u64) {
        for _ in 0..time_ms / SECOND_MS {
            let now_ms = NOW_MS.get() + SECOND_MS;
            NOW_MS.set(now_ms);
            for at in 0..MEMBERS {
                if !self.members[at].has_started {
                    self.catch_up(at);
                }
                let updates = self.members[at].authenticator.login_updates(at == LEADER).await;
                if !updates.is_empty() {
                    self.members[at].commit(codec::auth::login_updates(&updates));
                }
            }

            for token in &mut self.tokens {
                let used_ms = token.uses_ms.into_iter().max().unwrap();
                token.promised_ms = token.promised_ms.max(used_ms.min(now_ms - REPORT_LAG_MS));
            }
        }
    }

    async fn random_step(&mut self, random: &mut StdRng) {
        let at = random.random_range(0..MEMBERS);
        let user = USERS[random.random_range(0..USERS.len())];
        let newest = self.tokens.len() - 1;
        match random.random_range(0..200) {
            0 => {
                // A logout is the same command.
                let change = pb::AuthUserChangePasswordRequest { name: user.into(), ..Default::default() };
                self.change_users(&[user], [codec::auth::user_change_password(change)]);
            }
            1 => {
                // Revoking an API token deletes its user, too.
                let delete = pb::AuthUserDeleteRequest { name: user.into() };
                self.change_users(&[user], [codec::auth::encode(Kind::UserDelete, &delete), add_user(user)]);
            }
            2 => self.change_users(
                &USERS,
                [Kind::AuthDisable, Kind::AuthEnable].map(|kind| Command::new(kind, "")),
            ),
            3..6 => {
                let outage_ms = random.random_range(0..TTL_MS);
                NOW_MS.set(NOW_MS.get() + outage_ms);
            }
            6..9 => (0..MEMBERS).for_each(|at| self.restart(at)),
            9..18 => self.restart(at),
            18..26 => self.members[at].install_snapshot(&self.members[(at + 1) % MEMBERS]),
            26..40 => self.members[at].store(),
            40..46 => self.catch_up(at),
            46..54 => self.log_in(at, user),
            54..90 => self.pass(random.random_range(0..TTL_MS / 2)).await,
            90..140 => self.request(at, random.random_range(0..=newest)).await,
            _ => self.request(at, newest).await,
        }
    }
}

#[tokio::test]
async fn c_7a_a_token_in_use_survives_every_history_and_an_ended_one_stays_ended() {
    const HISTORIES: u64 = 200;
    const STEPS: usize = 200;
    for seed in 0..HISTORIES {
        let mut random = StdRng::seed_from_u64(seed);
        let mut history = History { seed, ..History::new() };
        history.log_in(0, "ann");

        for _ in 0..STEPS {
            history.random_step(&mut random).await;
        }

        // Abandoned logins leave nothing behind, and the members agree on every row.
        history.catch_up(LEADER);
        history.pass(4 * TTL_MS).await;
        (0..MEMBERS).for_each(|at| history.catch_up(at));
        let expected = history.members[LEADER].machine.lock().applied().chain_hash;
        for member in &history.members {
            let machine = member.machine.lock();
            assert_eq!(machine.logins().scan(None, 1, |_, _| ()), None);
            assert_eq!(machine.applied().chain_hash, expected);
        }
    }
}

#[tokio::test]
async fn a_token_in_use_needs_no_log_entry_and_outlasts_a_long_loss_of_the_quorum() {
    let mut history = History::new();
    history.log_in(0, "ann");
    let entries = history.log.lock().len();

    history.members[0].has_quorum = false;
    for _ in 0..10 {
        NOW_MS.set(NOW_MS.get() + TTL_MS - 1);
        assert_eq!(history.members[0].check(&history.tokens[0].text).await, Ok(()));
    }
    assert_eq!(history.log.lock().len(), entries);

    history.members[0].has_quorum = true;
    history.pass(SECOND_MS).await;
    assert_eq!(history.members[1].check(&history.tokens[0].text).await, Ok(()));
}

#[tokio::test]
async fn a_token_that_a_jump_of_the_clock_has_ended_stays_ended_after_the_correction() {
    let start_ms = NOW_MS.get();
    let mut history = History::new();
    history.log_in(0, "ann");

    for time_ms in [start_ms + TTL_MS, start_ms] {
        NOW_MS.set(time_ms);
        assert_eq!(
            history.members[0].check(&history.tokens[0].text).await,
            Err(Error::InvalidAuthToken.into())
        );
    }
}

#[tokio::test]
async fn a_leader_with_a_wrong_clock_ends_no_token_in_use() {
    let mut history = History::new();
    let leader = &mut history.members[LEADER];
    leader.authenticator.tokens =
        Tokens::new(leader.machine.get_mut().logins(), &Config::default(), || NOW_MS.get() + 100 * TTL_MS);
    history.log_in(1, "ann");

    for _ in 0..10 {
        history.catch_up(LEADER);
        history.pass(TTL_MS / 2).await;
        history.request(1, 0).await;
    }
}

#[test]
fn a_token_states_its_end_and_names_no_log_index_to_etcd() {
    let issuer = Tokens::new(Logins::default(), &Config::default(), now_ms);
    for ends_at in [None, Some(1234)] {
        let (token, _) =
            issuer.issue(Identity::new("ann", 1), "ann", LoginTerms { ends_at, ..LoginTerms::default() });
        assert_eq!(tokens::stated_end(&token), ends_at);
        assert_ne!(token.split('.').count(), 2);
    }
}

#[test]
fn the_token_is_found_in_either_header_with_or_without_bearer() {
    let headers = |pairs: &[(&'static str, &str)]| {
        let pairs = pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        pairs.collect::<HeaderMap>()
    };
    assert_eq!(token_of(&headers(&[])), None);
    assert_eq!(token_of(&headers(&[("authorization", "a")])), Some("a"));
    assert_eq!(token_of(&headers(&[("authorization", "a"), ("token", "Bearer b")])), Some("b"));
    let mut odd = HeaderMap::new();
    odd.insert("token", http::HeaderValue::from_bytes(b"\xff").unwrap());
    assert_eq!(token_of(&odd), Some("\0"), "an invalid token, not an anonymous request");
}
