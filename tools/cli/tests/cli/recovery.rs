//! Generated sequences of disasters and recoveries, with real processes. After each step, all acknowledged writes that
//! the recovery could keep are there, and the next revision is above all earlier ones.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use folkmoot_harness::{FAST_ELECTION_MS, Member, Port};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use crate::support::{eventually, failure, folkmoot, folkmoot_at, member, run, text, wait_until_it_serves};

const FORCE: &str = "--force-new-cluster";
const ENGINES: [&str; 3] = ["rocksdb", "btree", "memory"];

/// A cluster, and the state that its clients expect.
struct Site {
    members: Vec<Member>,
    folder: TempDir,
    seed: u64,
    draws: u64,
    keys: BTreeMap<String, String>,
    /// Highest revision that any client has received.
    revision: i64,
}

impl Site {
    fn start(seed: u64, count: usize) -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut site =
            Self { members: Vec::new(), folder, seed, draws: 0, keys: BTreeMap::new(), revision: 0 };
        (0..count).for_each(|_| site.push_member());
        site.start_all();
        site.write(0);
        site
    }

    fn draw(&mut self, below: usize) -> usize {
        self.draws += 1;
        usize::from(Sha256::digest(format!("{}/{}", self.seed, self.draws))[0]) % below
    }

    fn new_path(&mut self) -> PathBuf {
        self.draws += 1;
        self.folder.path().join(self.draws.to_string())
    }

    fn push_member(&mut self) {
        let mut new = member(&format!("m{}", self.draws), self.new_path());
        new.settings.flags = vec![
            format!("--storage-engine={}", ENGINES[self.draw(3)]),
            format!("--election-timeout={FAST_ELECTION_MS}"),
            "--strict-reconfig-check=false".into(),
            "--unsafe-no-fsync".into(),
        ];
        self.members.push(new);
    }

    fn initial_cluster(&self) -> String {
        self.members.iter().map(|member| member.settings.entry()).collect::<Vec<_>>().join(",")
    }

    fn launch(&mut self, at: usize) {
        self.members[at].settings.initial_cluster = self.initial_cluster();
        self.members[at].start().expect("the binary was built");
    }

    fn start_all(&mut self) {
        (0..self.members.len()).for_each(|at| self.launch(at));
        self.members.iter_mut().for_each(wait_until_it_serves);
    }

    fn kill_all(&mut self) {
        for member in &mut self.members {
            member.kill();
        }
    }

    fn command(&self, at: usize, words: &[&str]) -> Command {
        folkmoot_at(&self.members[at].settings.client.to_string(), words)
    }

    fn json(&self, at: usize, words: &[&str]) -> Value {
        serde_json::from_str(&text(&run(self.command(at, words).args(["-w", "json"]), ""))).expect("is JSON")
    }

    /// Changes some keys. The member `at` has them in its log afterwards, because it responds after it applies them.
    fn write(&mut self, at: usize) {
        let gone = format!("k{}", self.draw(8));
        self.json(at, &["del", &gone]);
        self.keys.remove(&gone);
        for _ in 0..2 {
            let key = format!("k{}", self.draw(8));
            let value = self.draws.to_string();
            let revision =
                self.json(at, &["put", &key, &value])["header"]["revision"].as_i64().expect("is set");
            assert!(revision > self.revision, "{revision} after {}; seed={}", self.revision, self.seed);
            self.revision = revision;
            self.keys.insert(key, value);
        }
    }

    fn check(&mut self) {
        let expected: Vec<_> = self.keys.iter().flat_map(|(key, value)| [key, value]).collect();
        for at in 0..self.members.len() {
            let found = text(&run(&mut self.command(at, &["get", "k", "--prefix"]), ""));
            assert_eq!(found.lines().collect::<Vec<_>>(), expected, "seed={}", self.seed);
            let list = self.json(at, &["member", "list"]);
            assert_eq!(list["members"].as_array().map(Vec::len), Some(self.members.len()), "{list}");
        }
        self.write(0);
    }

    fn save(&mut self, at: usize) -> PathBuf {
        let file = self.new_path();
        text(&run(self.command(at, &["snapshot", "save"]).arg(&file), ""));
        file
    }

    /// Gives the member a new data directory, and returns the command that restores into it, without the file.
    fn restore(&mut self, at: usize) -> Command {
        self.members[at].settings.data_dir = self.new_path();
        let settings = &self.members[at].settings;
        let mut command = folkmoot(["snapshot", "restore", "--name", &settings.name, &settings.flags[0]]);
        command.args(["--initial-cluster", &self.initial_cluster()]);
        command.args(["--initial-advertise-peer-urls", &settings.peer_url()]);
        command.arg("--data-dir").arg(&settings.data_dir);
        command
    }

    fn restore_all(&mut self, file: PathBuf) {
        self.kill_all();
        for at in 0..3 {
            text(&run(self.restore(at).arg(&file), ""));
        }
        self.start_all();
    }

    fn restore_an_older_backup(&mut self, at: usize) {
        self.write(at);
        let file = self.save(at);
        let keys = self.keys.clone();
        self.write(at);
        self.keys = keys;
        self.restore_all(file);
    }

    fn restore_from_a_killed_member(&mut self, at: usize) {
        let file = self.new_path();
        let mut save = folkmoot(["snapshot", "save", "--data-dir"]);
        save.arg(&self.members[at].settings.data_dir).arg(&file);
        failure(&run(&mut save, ""), 1);
        assert!(!file.exists(), "the member still runs");
        self.write(at);
        self.kill_all();
        text(&run(&mut save, ""));
        // The member is still usable.
        self.start_all();
        self.restore_all(file);
    }

    fn force_beside_a_majority(&mut self, at: usize) {
        self.members[at].stop();
        self.write((at + 1) % 3);
        self.members[at].settings.flags.push(FORCE.into());
        // A supervisor repeats the start, also while one of the others is down.
        for other in [at + 1, at + 2] {
            self.launch(at);
            let member = &mut self.members[at];
            eventually("the refusal", || member.exit_status().is_some());
            assert!(member.log().contains("still has a majority"), "{}", member.log());
            self.members[other % 3].kill();
        }
        self.members[at].settings.flags.pop();
        self.start_all();
    }

    fn force_a_lagging_member_and_leave_the_flag(&mut self, at: usize) {
        self.write(at);
        self.members[at].kill();
        let keys = self.keys.clone();
        self.write((at + 1) % 3);
        self.keys = keys;
        self.members = vec![self.members.remove(at)];
        self.members[0].settings.flags.push(FORCE.into());
        self.start_all();
        self.check();
        for new in 1..3 {
            self.push_member();
            self.members[new].settings.joins = true;
            let settings = &self.members[new].settings;
            self.json(0, &["member", "add", &settings.name, "--peer-urls", &settings.peer_url()]);
            self.launch(new);
            wait_until_it_serves(&mut self.members[new]);
        }
        self.members[0].stop();
        self.write(1);
        // After a power failure, the member with the flag is the first to start.
        self.kill_all();
        self.launch(0);
        eventually("the warning", || self.members[0].log().contains("ignored --force-new-cluster"));
        self.members[0].settings.flags.pop();
        self.start_all();
    }

    /// Changes all peer URLs through the member `at`, and then kills all members.
    fn move_all(&mut self, at: usize) {
        for listed in self.json(at, &["member", "list"])["members"].as_array().expect("is a list") {
            let member = self.members.iter_mut().find(|member| listed["name"] == member.settings.name);
            let settings = &mut member.expect("is listed").settings;
            settings.peer.set_port(Port::reserve().expect("there is a free port").keep());
            let id = format!("{:x}", listed["ID"].as_u64().expect("is set"));
            let url = settings.peer_url();
            self.json(at, &["member", "update", &id, "--peer-urls", &url]);
        }
        self.kill_all();
        self.start_all();
    }

    fn move_all_while_one_is_down(&mut self, at: usize) {
        self.members[(at + 1) % 3].stop();
        self.write(at);
        self.move_all(at);
    }
}

#[test]
fn sequences_of_recoveries_lose_no_write_and_repeat_no_revision() {
    let start = std::env::var("START").map_or(1, |seed| seed.parse().expect("START is a number"));
    let mut site = Site::start(start, 3);
    let mut steps = [
        Site::restore_an_older_backup,
        Site::restore_from_a_killed_member,
        Site::force_beside_a_majority,
        Site::force_a_lagging_member_and_leave_the_flag,
        Site::move_all,
        Site::move_all_while_one_is_down,
    ]
    .repeat(2);
    while !steps.is_empty() {
        let step = steps.remove(site.draw(steps.len()));
        let at = site.draw(3);
        step(&mut site, at);
        site.check();
    }
}

#[test]
fn two_members_find_each_other_after_an_update_and_a_crash() {
    let mut site = Site::start(1, 2);
    for at in [0, 1, 0] {
        site.move_all(at);
        site.check();
    }
}

#[test]
fn members_restored_from_different_files_or_with_different_options_reject_each_other() {
    let mut site = Site::start(1, 2);
    let older = site.save(0);
    site.write(0);
    let file = site.save(0);
    let options = ["--keep-revision", "--bump-revision=5", "--drop-auth"].map(|option| (&file, Some(option)));
    for (other, option) in [(&older, None)].into_iter().chain(options) {
        site.kill_all();
        text(&run(site.restore(0).arg(&file), ""));
        text(&run(site.restore(1).arg(other).args(option), ""));
        (0..2).for_each(|at| site.launch(at));
        eventually("the refusal", || site.members.iter().all(|one| one.log().contains("same backup file")));
    }
}

#[test]
fn under_the_names_of_etcd_a_restore_keeps_the_revision_and_warns() {
    let mut site = Site::start(1, 1);
    let file = site.save(0);
    for name in ["etcdutl", "etcdctl"] {
        let alone = run(site.restore(0).arg0(name).arg(&file).arg("--bump-revision=5"), "");
        assert!(
            !alone.status.success() && String::from_utf8_lossy(&alone.stderr).contains("--mark-compacted")
        );
        let output = run(site.restore(0).arg0(name).arg(&file), "");
        assert!(String::from_utf8_lossy(&output.stderr).contains("fencing tokens repeat"), "{output:?}");
        site.start_all();
        assert_eq!(site.json(0, &["get", "k"])["header"]["revision"], site.revision);
    }
}
