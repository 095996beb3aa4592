//! The vectors of configurations for the Go SDK.

use std::collections::BTreeMap;
use std::fs;

use bytes::Bytes;
use folkmoot_formats::item::Reading;
use folkmoot_formats::slots::{ItemText, Replacements, Scalar};
use folkmoot_formats::tree::{Items, Selection};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::releases::ledger::Rollout;
use super::rules::{self, Evidence, Outcome, ReleaseState, Start};
use super::secrets::cipher::{self, Binding, Keyring, Recipients};
use crate::recipes::go_vectors::{Generator, PART_SEPARATOR, check, committed};

/// A case with a larger tree only states that it is accepted.
const TREE_BYTES_MAX: usize = 4000;

/// Expands each `«COUNT×TEXT»`, in which `§` is the number of the copy.
fn repeat(template: &str) -> String {
    let mut parts = template.split('«');
    let mut text = parts.next().unwrap().to_owned();
    for part in parts {
        let (count, rest) = part.split_once('×').unwrap();
        let (unit, after) = rest.split_once('»').unwrap();
        text.extend((0..count.parse().unwrap()).map(|copy: usize| unit.replace('§', &copy.to_string())));
        text += after;
    }
    text
}

/// Replaces the secrets of an item. Percent-encoding stands for the cipher, whose output is random and long.
fn decrypt(path: &str, item: Bytes) -> Option<Bytes> {
    let text = if cipher::may_have_ciphertext(&item) { ItemText::new(path, &item) } else { None };
    let Some(text) = text else { return Some(item) };

    let mut replacements = Replacements::new();
    for (index, slot) in text.slots.iter().enumerate() {
        if cipher::is_ciphertext(&slot.value.text) {
            let (prefix, encoded) = slot.value.text.trim_end().split_once(':')?;
            let text = percent_decode_str(encoded).decode_utf8().ok()?.into_owned();
            let secret = Scalar { text, is_literal: prefix.ends_with("literal") };
            replacements.insert(index, secret.is_writable().then_some(secret)?);
        }
    }
    if replacements.is_empty() { Some(item) } else { text.replace(&replacements).ok() }
}

fn trees(layers: &[BTreeMap<&str, &str>], profiles: Vec<String>) -> Option<(Value, Value)> {
    let mut decrypted = Vec::new();
    for layer in layers {
        let mut items = Items::new();
        for (path, text) in layer {
            let path = repeat(path);
            let item = decrypt(&path, repeat(text).into())?;
            items.insert(path, item);
        }
        decrypted.push(items);
    }

    let namespace = String::new();
    let layers: Vec<_> = decrypted.iter().map(|items| (&namespace, items)).collect();
    Selection::new(Reading::Default, profiles).ok()?.trees(&layers, |_| String::new()).ok()
}

fn item_case(case: &str) -> Value {
    let mut profiles = Vec::new();
    let mut layers = vec![BTreeMap::new()];
    for part in case.split(PART_SEPARATOR) {
        match part.split_once('→') {
            Some((path, text)) => layers.last_mut().unwrap().extend([(path, text)]),
            None if part.is_empty() => layers.push(BTreeMap::new()),
            None => profiles.push(part.to_owned()),
        }
    }

    let mut case = json!({"layers": layers});
    if !profiles.is_empty() {
        case["profiles"] = json!(profiles);
    }
    match trees(&layers, profiles) {
        None => case["rejected"] = true.into(),
        Some((tree, _)) if tree.to_string().len() > TREE_BYTES_MAX => {}
        Some((tree, alternative)) => {
            case["tree"] = tree;
            if alternative != case["tree"] {
                case["alternative"] = alternative;
            }
        }
    }
    case
}

#[test]
fn the_vectors_of_items_are_current() {
    check("items.json", Generator::new().cases("items", 800).iter().map(|case| item_case(case)));
}

#[test]
fn the_vectors_of_positions_are_current() {
    let cases = Generator::new().cases("reader", 100).into_iter().map(|case| {
        let (namespace, id) = case.split_once(PART_SEPARATOR).unwrap();
        let position = (0..100).find(|position| {
            let rollout = Rollout { release: 1, labels: BTreeMap::new(), percent: Some(position + 1) };
            rollout.selects(namespace, id, &BTreeMap::new())
        });
        json!({"namespace": namespace, "id": id, "position": position.unwrap()})
    });
    check("positions.json", cases);
}

/// Lists the result of each rule for all of its inputs.
#[test]
fn the_vectors_of_release_rules_are_current() {
    const PAIRS: [(bool, bool); 4] = [(false, false), (false, true), (true, false), (true, true)];
    let mut cases = Vec::new();
    for (first, second) in PAIRS {
        let result = rules::state(first, second);
        cases.push(json!({"rule": "state", "is_open": first, "has_failure": second, "result": result}));

        for state in [ReleaseState::Pending, ReleaseState::Stable, ReleaseState::Failed] {
            for is_running in [false, true] {
                let start = Start { state, has_passed: first, has_other_cache: second, is_running };
                let result = json!([start.needs_slot(), start.order(false), start.order(true)]);
                cases.push(json!({"rule": "start", "start": start, "result": result}));
            }

            for outcome in [Outcome::Checking, Outcome::Accepted, Outcome::Rejected, Outcome::FailedLater] {
                for ((has_check, needs_check), is_rollout) in
                    PAIRS.into_iter().flat_map(|pair| [(pair, false), (pair, true)])
                {
                    let evidence = Evidence {
                        state,
                        outcome,
                        is_awaited: first,
                        is_leaving: second,
                        has_check,
                        needs_check,
                        is_rollout,
                    };
                    cases.push(json!({"rule": "decide", "evidence": evidence, "result": evidence.decide()}));
                }
            }
            if second {
                let result = rules::may_try(state, first);
                cases.push(json!({"rule": "may_try", "state": state, "has_worked": first, "result": result}));
            }
        }
    }
    check("release_rules.json", cases);
}

fn decrypts_to(case: &Value, binding: &Binding, secret: &Scalar) -> bool {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, case["key"].as_str().unwrap()).unwrap();
    let keyring = Keyring::load(Some(&file.path().to_owned()));
    keyring.decrypt(binding, case["ciphertext"].as_str().unwrap()).as_ref() == Ok(secret)
}

/// Encryption is random, so a committed case stays for as long as it can be decrypted.
#[test]
fn the_vectors_of_secrets_are_current() {
    const POST_QUANTUM: &str = "post-quantum";
    let old: Vec<Value> = serde_json::from_slice(&fs::read(committed("secrets.json")).unwrap()).unwrap();
    let literal = Scalar { text: "0123".to_owned(), is_literal: true };

    let secrets = [
        (None, Scalar::text("pä\"ss\nword")),
        (None, Scalar::text(POST_QUANTUM)),
        (None, literal),
        (Some("prod"), Scalar::text("config/shop/\nbound")),
    ];

    let cases = secrets.map(|(environment, secret)| {
        let binding = Binding::new(environment, "shop");
        if let Some(case) = old.iter().find(|case| decrypts_to(case, &binding, &secret)) {
            return case.clone();
        }
        let (key, recipient) = cipher::generate_key(secret.text == POST_QUANTUM);
        let ciphertext = Recipients::parse([recipient]).unwrap().encrypt(&binding, &secret).unwrap();
        json!({
            "key": key, "ciphertext": ciphertext, "text": secret.text, "is_literal": secret.is_literal,
            "environment": environment,
        })
    });
    check("secrets.json", cases);
}
