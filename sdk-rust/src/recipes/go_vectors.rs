//! Writes the vectors that the Go SDK is tested with, and fails if they are stale. See `sdk-go/testdata/README.md`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::schedule::Schedule;
use super::shards;

/// Separates the parts of a case in the grammar.
pub(super) const PART_SEPARATOR: char = '¦';
/// Below this many rules, a rule expands to its first alternative, which must not be recursive.
const DEPTH_MAX: usize = 12;

pub(super) fn committed(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../sdk-go/testdata").join(name)
}

/// Compares the cases with the committed file, or writes them to the folder that `GO_VECTORS` names.
pub(super) fn check(name: &str, cases: impl IntoIterator<Item = Value>) {
    let lines: Vec<_> = cases.into_iter().map(|case| case.to_string()).collect();
    let text = format!("[\n{}\n]\n", lines.join(",\n"));
    if let Some(folder) = env::var_os("GO_VECTORS") {
        return fs::write(Path::new(&folder).join(name), text).unwrap();
    }

    let old = fs::read_to_string(committed(name)).unwrap();
    for (old, new) in old.lines().zip(text.lines()) {
        assert_eq!(old, new, "{name} is stale: run `make go-vectors`, and make the Go SDK agree");
    }
    assert_eq!(old.lines().count(), text.lines().count(), "{name} is incomplete: run `make go-vectors`");
}

fn variable(name: &str) -> Option<usize> {
    env::var(name).ok().map(|number| number.parse().expect(name))
}

/// Expands the rules of `grammar.toml`.
pub(super) struct Generator {
    rules: BTreeMap<String, Vec<String>>,
    /// A chain of hashes, because the generators of `rand` may change between its versions.
    state: [u8; 32],
}

impl Generator {
    pub fn new() -> Self {
        let rules = toml::from_str(&fs::read_to_string(committed("grammar.toml")).unwrap()).unwrap();
        let seed = variable("GO_VECTORS_SEED").unwrap_or(0);
        Self { rules, state: Sha256::digest(seed.to_string()).into() }
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.state = Sha256::digest(self.state).into();
        u32::from_be_bytes(*self.state.first_chunk().unwrap()) as usize % bound
    }

    /// Returns each case of the rule `curated-KIND`, and then `count` expansions of the rule `KIND`.
    pub fn cases(&mut self, kind: &str, count: usize) -> Vec<String> {
        let mut templates = self.enumerate(&format!("‹*curated-{kind}›"));
        templates.extend(vec![format!("‹{kind}›"); count * variable("GO_VECTORS_SCALE").unwrap_or(1)]);
        templates.iter().map(|template| self.expand(template, 0)).collect()
    }

    /// Returns a copy of the template for each alternative of each `‹*rule›` in it.
    fn enumerate(&self, template: &str) -> Vec<String> {
        let Some((before, rest)) = template.split_once("‹*") else { return vec![template.to_owned()] };
        let (rule, after) = rest.split_once('›').unwrap();
        self.rules[rule].iter().flat_map(|text| self.enumerate(&format!("{before}{text}{after}"))).collect()
    }

    fn expand(&mut self, template: &str, depth: usize) -> String {
        let mut parts = template.split('‹');
        let mut text = parts.next().unwrap().to_owned();
        for part in parts {
            let (reference, after) = part.split_once('›').unwrap();
            text += &self.resolve(reference, depth);
            text += after;
        }
        text
    }

    fn resolve(&mut self, reference: &str, depth: usize) -> String {
        if let Some(inner) = reference.strip_prefix('>') {
            return self.resolve(inner, depth).replace('\n', "\n ");
        }
        if let Some(inner) = reference.strip_prefix('~') {
            let text = self.resolve(inner, depth);
            return self.damage(&text);
        }
        if let Some((least, greatest)) = reference.split_once("..") {
            let least: usize = least.parse().unwrap();
            let greatest: usize = greatest.parse().unwrap();
            return (least + self.below(greatest - least + 1)).to_string();
        }

        let count = self.rules.get(reference).expect(reference).len();
        let index = if depth < DEPTH_MAX { self.below(count) } else { 0 };
        let alternative = self.rules[reference][index].clone();
        self.expand(&alternative, depth + 1)
    }

    /// Replaces one character, or none, by an expansion of the rule `noise`.
    fn damage(&mut self, text: &str) -> String {
        let mut characters: Vec<_> = text.chars().collect();
        let start = self.below(characters.len() + 1);
        let end = characters.len().min(start + self.below(2));
        characters.splice(start..end, self.resolve("noise", 0).chars());
        String::from_iter(characters)
    }
}

/// Returns `None` if a tick depends on rules of a time zone that an update of tzdata may still change.
fn schedule_case(case: &str) -> Option<Value> {
    const TICKS: usize = 4;
    const START_OF_2025_MS: i64 = 1_735_689_600_000;

    let parts: Vec<_> = case.split(PART_SEPARATOR).collect();
    let [text, zone, time, seconds] = parts[..] else { panic!("expected four parts: {case}") };
    let start = time.parse::<jiff::Timestamp>().unwrap().as_millisecond();
    let now = start + 1000 * seconds.parse::<i64>().unwrap();

    let mut case = json!({"schedule": text, "zone": zone, "now": now});
    let zone = (!zone.is_empty()).then_some(zone);
    let Ok(schedule) = Schedule::parse(text, zone, now) else { return Some(case) };

    let ticks = std::iter::successors(schedule.after(now), |tick| schedule.after(*tick));
    let after: Vec<_> = ticks.take(TICKS).collect();
    case["text"] = schedule.to_string().into();
    case["until"] = schedule.until(now).into();
    case["after"] = json!(after);
    (zone.is_none() || after.iter().all(|tick| *tick < START_OF_2025_MS)).then_some(case)
}

#[test]
fn the_vectors_of_schedules_are_current() {
    let cases = Generator::new().cases("schedule", 500);
    check("schedules.json", cases.iter().filter_map(|case| schedule_case(case)));
}

#[test]
fn the_vectors_of_partitions_are_current() {
    const LEASES: [i64; 8] = [i64::MIN, -5, 1, 2, 3, 40, 500, 6000];
    const PARTITIONS_MAX: usize = 12;

    let mut generator = Generator::new();
    let cases = (0..150).map(|_| {
        let mut unused = LEASES.to_vec();
        let count = generator.below(LEASES.len());
        let members: Vec<_> = (0..count).map(|_| unused.remove(generator.below(unused.len()))).collect();

        // An index beyond the leases leaves the partition without an owner.
        let partitions = 0..=generator.below(PARTITIONS_MAX);
        let owners: Vec<_> =
            partitions.map(|_| LEASES.get(generator.below(LEASES.len() + 3)).copied()).collect();

        let or_zero = |leases: &[Option<i64>]| Vec::from_iter(leases.iter().map(|lease| lease.unwrap_or(0)));
        let assignees = shards::assign(&members, &owners);
        json!({"members": members, "owners": or_zero(&owners), "assignees": or_zero(&assignees)})
    });
    check("partitions.json", cases);
}

#[test]
fn the_vectors_of_redaction_are_current() {
    let loaded = ["first-vector", "vector-second", "a \"quoted\" vector", "ab"];
    crate::redaction::remember(loaded);
    let credentials = [
        "postgres://app:hunter2@db/shop",
        "redis://:hunter2@cache:6379",
        "https://example.com/@kim?a=b&api_Key=hunter2&c=d",
        "host=db password='hunter 2' user=app",
        "jdbc:sqlserver://db;PWD=hunter2;user=app",
        "app:hunter2@tcp(db:3306)/shop",
        "app:hunter2@[::1]:5432",
        "folkmoot_ci_hunter2hunter2hunter2hunter2",
        "eyJhbGciOiJ9.hunter2.hunter2",
        "eyjhbgcioij9.hunter2.hunter2 honeyjar-backend.example.com",
        "AGE-SECRET-KEY-1HUNTER2",
        "-----BEGIN EC PRIVATE KEY-----\nhunter2hunter2hunter2\n-----END",
        "first-vector-second é about a \"quoted\" vector",
        "{'host': 'db', 'password': 'hunter 2'} {\"apiKey\":\"hunter2\"}",
        "PGPASSWORD=hunter2 secret = 'hunter2' password: hunter2 password: too short",
        "['curl', '-u', 'app:hunter2', '--password', 'hunter2'] --password hunter2",
        "Authorization: Basic aHVudGVyMg==",
        r"postgres:\/\/app:hunter2@db",
        "sso:kim@example.com at http://a:1",
    ];
    let texts =
        credentials.iter().flat_map(|text| [format!("cannot use {text}, giving up"), format!("{text:?}")]);
    let case =
        |text: String| json!({ "loaded": loaded, "stored": crate::redaction::redact(&text), "text": text });
    check("redaction.json", texts.map(case));
}
