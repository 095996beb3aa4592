use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use folkmoot_formats::tree::Items;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::model::Model;
use super::objections::{Audience, Objections, Trial};
use super::outline::{self, name_of};
use crate::recipes::config::secrets::masking::Secrets;

type Texts<'a> = &'a [(&'a str, &'a str)];

fn items(texts: Texts<'_>) -> Items {
    texts.iter().map(|(path, text)| ((*path).to_owned(), Bytes::from((*text).to_owned()))).collect()
}

fn model(schema: &Value) -> Model {
    Model::new(&schema.to_string(), &Secrets::default(), Vec::new(), Vec::new()).unwrap()
}

fn trial(schema: &Value, before: Texts<'_>, after: Texts<'_>) -> Trial {
    let readers = BTreeSet::from([schema["description"].as_str().unwrap_or("web").to_owned()]);
    let bases = Some(Arc::from([]));
    Trial { model: Arc::new(model(schema)), readers, bases, before: items(before), after: items(after) }
}

fn objections(trials: Vec<Trial>) -> Objections {
    Audience { trials, ..Audience::default() }.objections()
}

/// Returns the refusal of one model; empty if it accepts the change.
fn refusal(schema: &Value, before: Texts<'_>, after: Texts<'_>) -> String {
    objections(vec![trial(schema, before, after)]).unanimous.join("; ")
}

fn shop() -> Value {
    json!({
        "$defs": { "Db": { "type": "object", "properties": { "pool_size": { "type": "integer", "default": 5 } } } },
        "type": "object",
        "required": ["name"],
        "properties": {
            "name": { "type": "string", "description": "Shown in the title" },
            "rps": { "type": "integer", "minimum": 1, "maximum": 100, "default": 10 },
            "debug": { "type": "boolean", "default": false },
            "level": { "enum": ["info", "warn"], "default": "info" },
            "hosts": { "type": "array", "items": { "type": "string" } },
            "weights": { "type": "object", "additionalProperties": { "type": "number" } },
            "db": { "anyOf": [{ "$ref": "#/$defs/Db" }, { "type": "null" }], "default": { "pool_size": 9 } },
            "own": { "type": "integer", "x-unchecked": true },
        },
    })
}

#[test]
fn cf_29_a_refusal_names_the_setting_and_the_reason_but_no_value() {
    for (path, text, expected) in [
        ("rps", "hunter2", r#"the running readers would reject this: rps is not of type "integer""#),
        ("rps", "500", "rps is greater than the maximum of 100"),
        ("db/pool_size", "hunter2", r#"db.pool_size is not of type "integer""#),
        ("level", "hunter2", r#"level is not one of "info" or "warn""#),
        ("hosts", "hunter2", "hosts must be a list or a map, so set the item hosts.json"),
        ("weights.json", r#"{"a.b": "hunter2"}"#, r#"weights[a.b] is not of type "number""#),
        ("rsp", "1", "no running reader has the setting rsp (did you mean rps?)"),
        ("db/poolSize", "1", "db.poolSize (did you mean db.pool_size?)"),
        ("pool_size", "1", "pool_size (did you mean db.pool_size?)"),
        ("application.yaml", "rps: 1", "application (to put a file at the root"),
        ("zebra", "1", "the setting zebra"),
    ] {
        let text = refusal(&shop(), &[("name", "a")], &[("name", "a"), (path, text)]);
        assert!(text.contains(expected) && !text.contains("hunter2"), "{text}");
    }
    assert!(refusal(&shop(), &[("name", "a")], &[("rps", "1")]).ends_with("name is required"));
}

#[test]
fn cf_29_only_what_the_change_makes_worse_counts() {
    let broken = [("rps", "many"), ("debug", "maybe"), ("old.yaml", "a: 1\nb: 2")];
    assert_eq!(refusal(&shop(), &broken, &[("rps", "1"), broken[1], ("old.yaml", "a: 1")]), "");
    assert_eq!(refusal(&shop(), &[], &[("own/a", "x"), ("weights/new", "0.50"), ("name", "123")]), "");
    assert!(
        refusal(&shop(), &broken, &[("rps", "more"), broken[1]])
            .ends_with(r#": rps is not of type "integer""#)
    );

    let for_others = "---\nspring.config.activate.on-profile: dev\nrps: many";
    assert_eq!(
        refusal(&shop(), &[], &[("_.yaml", &format!("spring.profiles.active: prod\n{for_others}"))]),
        ""
    );

    let without_name = |bases| objections(vec![Trial { bases, ..trial(&shop(), &[("name", "a")], &[]) }]);
    assert_eq!(without_name(Some(Arc::from([items(&[("name", "b")])]))), Objections::default());
    assert_eq!(without_name(None), Objections::default());
}

#[test]
fn cf_29_only_a_model_that_converts_takes_a_text_for_a_number() {
    let mut lenient = shop();
    lenient["x-converts"] = true.into();
    for (path, text) in [("rps.json", r#"" 7 ""#), ("rps.json", "true"), ("debug", "yes"), ("debug", "0")] {
        assert_eq!(refusal(&lenient, &[], &[(path, text)]), "");
        assert_ne!(refusal(&shop(), &[], &[(path, text)]), "");
    }
    for (path, text) in [("rps.json", r#""500""#), ("rps", "010"), ("rps", "1.5"), ("debug", "2")] {
        assert_ne!(refusal(&lenient, &[], &[(path, text)]), "", "{text}");
    }
}

#[test]
fn cf_29_a_refusal_needs_all_models() {
    let newer = json!({ "description": "new", "properties": { "rps": {}, "burst": {} } });
    let both = |after| vec![trial(&shop(), &[], after), trial(&newer, &[], after)];
    assert_eq!(objections(both(&[("burst", "1")])), Objections::default());
    assert!(objections(both(&[("brust", "1")])).unanimous[0].ends_with("(did you mean burst?)"));

    let Objections { unanimous, others } = objections(both(&[("rps", "many")]));
    assert!(unanimous.is_empty() && others[0].starts_with("some readers (web) would reject"), "{others:?}");

    let alone = || vec![trial(&shop(), &[], &[("rps", "many"), ("rsp", "1")])];
    let with_untyped = Audience { trials: alone(), has_untyped: true, ..Audience::default() }.objections();
    assert!(with_untyped.unanimous.len() == 1 && with_untyped.others[0].contains("rsp"));
    assert!(
        Audience { trials: alone(), has_undecided: true, ..Audience::default() }
            .objections()
            .unanimous
            .is_empty()
    );
}

#[test]
fn cf_29_a_model_that_takes_endless_work_decides_nothing() {
    let twice = |level: usize| {
        let next = json!({ "$ref": format!("#/$defs/{}", level + 1) });
        (level.to_string(), json!({ "allOf": [next, next] }))
    };
    let levels = Value::from_iter((0..60).map(twice).chain([("60".to_owned(), json!(false))]));
    let schema = json!({ "$defs": levels, "properties": { "rps": { "$ref": "#/$defs/0" } } });
    assert_eq!(objections(vec![trial(&schema, &[], &[("rps", "1")])]), Objections::default());

    let tree = json!({ "properties": { "left": { "$ref": "#" }, "right": { "$ref": "#" } } });
    assert_eq!(outline::settings(&tree).unwrap().len(), 2);
}

#[test]
fn cf_29_each_setting_has_its_type_and_its_default() {
    let model = model(&shop());
    let describe = |setting: outline::Declared| {
        let default = model.default_at(&setting.pointer, &Value::Null);
        let default = default.map_or(if setting.is_required { "!" } else { "-" }.into(), Value::to_string);
        format!("{} {:?} ({}) {default}", name_of(&setting.pointer), setting.kind, setting.type_name)
    };
    let expected = [
        "db.pool_size Integer (integer) 9",
        "debug Boolean (boolean) false",
        "hosts Document (list) -",
        r#"level Choice (info | warn) "info""#,
        "name Text (string) !",
        "own Integer (integer) -",
        "rps Integer (integer, 1 to 100) 10",
        "weights Document (map) -",
    ];
    let lines = BTreeSet::from_iter(outline::settings(&shop()).unwrap().into_iter().map(describe));
    assert_eq!(Vec::from_iter(lines), expected);

    // The default of `db` applies only while nothing else below it is set.
    let pool_size = |db: Value| model.default_at("/db/pool_size", &json!({ "db": db })).cloned();
    assert_eq!(pool_size(json!({ "pool_size": 1 })), Some(9.into()));
    assert_eq!(pool_size(json!({ "host": "a" })), Some(5.into()));
    assert_eq!(pool_size(Value::Null), None);
}

#[test]
fn cf_29_a_model_of_the_first_format_is_read() {
    let text = r#"{"format":1,"schema":{"properties":{"a":{}}},"defaults":[{"a":1}],"bases":["b"],"profiles":["p"]}"#;
    assert_eq!(json!(Model::decode(text).unwrap()), text.parse::<Value>().unwrap());
    assert!(Model::decode(&text.replace(r#""format":1"#, r#""format":2"#)).is_none());
}

proptest! {
    #[test]
    fn cf_29_a_model_never_has_the_default_of_a_secret(mark in 0..5usize, around in prop::collection::vec(0..5u8, 0..4)) {
        let (name, mut schema, mut value) = [
            ("a", json!({ "writeOnly": true }), json!("hunter2")),
            ("a", json!({ "anyOf": [{ "format": "password" }, { "type": "null" }] }), json!("hunter2")),
            ("a", json!({ "secret": true, "properties": { "b": { "default": "hunter2" } } }), json!({ "b": "hunter2" })),
            ("stripe_key", json!({}), json!("hunter2")),
            ("a", json!({}), json!("postgres://kim:hunter2@db/shop")),
        ][mark].clone();
        let mut definitions = json!({});

        // Each level repeats the default, as a model with an instance as its default does.
        for (level, way) in [0].into_iter().chain(around).chain([1]).enumerate() {
            schema["default"] = value.clone();
            schema["examples"] = json!([value]);
            (schema, value) = match way {
                0 => (json!({ "properties": { name: schema } }), json!({ name: value })),
                1 => (json!({ "properties": { "default": schema } }), json!({ "default": value })),
                2 => (json!({ "items": schema }), json!([value])),
                3 => (json!({ "additionalProperties": schema }), json!({ "x": value })),
                _ => {
                    definitions[level.to_string()] = schema;
                    (json!({ "$ref": format!("#/$defs/{level}") }), value)
                }
            };
        }
        schema["$defs"] = definitions;
        schema["properties"]["colour"] = json!({ "default": "green" });

        let stored = model(&schema).encode()?;
        prop_assert!(!stored.contains("hunter2") && stored.contains("green"), "{}", stored);
    }
}
