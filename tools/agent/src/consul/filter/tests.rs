use proptest::prelude::*;
use serde_json::json;

use super::parser::{DEPTH_MAX, TEXT_BYTES_MAX};
use super::shape::{HEALTH, SERVICE};
use super::*;

/// Comparisons, and their results for [`row`] in Consul.
const COMPARISONS: &[(&str, bool)] = &[
    ("Service.ID==web.a", true),
    (r#"Service[ `ID` ] != "\x77\145\u0062.a""#, false),
    ("eb in Service.ID", true),
    ("bl in Service.Tags", false),
    ("not in Service.Tags", false),
    ("Service.Tags not contains blue", false),
    (r#"Service.Port == "0x1_0""#, true),
    (r#"Service.Port == "016""#, false),
    ("Service.Connect.Native == F", true),
    ("`` in Service.Kind", true),
    ("`` in Service.TaggedAddresses", false),
    ("Service.TaggedAddresses is empty", true),
    ("Service.Meta is not empty", true),
    ("Service.Meta.absent == ``", false),
    ("Service.Meta.absent != ``", true),
    ("Service.Meta.absent matches x", true),
    ("Service.Meta.absent not matches x", true),
    (r"Service.Meta.city matches `^\w+$`", false),
    (r"Service.Meta.city matches `(?i)^k\b\pL[l&&x]\Qn\E\<?{?`", true),
    ("not in Service.Proxy.Upstreams.Datacenter", false),
    ("Checks.Status == passing", true),
    ("Checks.Status != passing", true),
    ("Service.Proxy.Upstreams.Datacenter != a", false),
];

fn row() -> Value {
    json!({
        "Service": {"ID": "web.a", "Port": 16, "Tags": ["blue"], "Meta": {"city": "Köln"}},
        "Checks": [{"Status": "passing"}, {"Status": "warning"}],
    })
}

fn run(text: &str, shape: &'static Shape, row: &Value) -> Result<bool> {
    Filter::parse(text, shape)?.apply(|predicate| predicate.accepts(row))
}

/// Generates a term, and its result for [`row`].
fn term() -> impl Strategy<Value = (String, bool)> {
    let comparison = prop::sample::select(COMPARISONS).prop_map(|(text, result)| (text.to_string(), result));
    comparison.prop_recursive(3, 16, 3, |inner| {
        let groups = prop::collection::vec(prop::collection::vec(inner.clone(), 1..3), 1..3);
        let alternatives = groups.prop_map(|groups| {
            let result = groups.iter().any(|terms| terms.iter().all(|(_, result)| *result));
            let texts = groups
                .into_iter()
                .map(|terms| Vec::from_iter(terms.into_iter().map(|(text, _)| text)).join(" and\n"));
            (format!("({})", Vec::from_iter(texts).join("  or ")), result)
        });
        prop_oneof![alternatives, inner.prop_map(|(text, result)| (format!("not {text}"), !result))]
    })
}

proptest! {
    #[test]
    fn an_expression_has_the_result_of_its_boolean_formula((text, result) in term()) {
        prop_assert_eq!(run(&text, &HEALTH, &row()).unwrap(), result);
    }

    #[test]
    fn a_damaged_expression_is_evaluated_or_refused_with_an_offset(
        (text, _) in term(),
        at: prop::sample::Index,
        noise in r#"[\\"`()\[\]{}:^xup0é. -]{0,4}"#,
    ) {
        let at = at.index(text.len());
        let damaged = format!("{}{noise}{}", &text[..at], &text[at + 1..]);
        if let Err(error) = run(&damaged, &HEALTH, &row()) {
            prop_assert!(error.to_string().contains("offset="));
        }
    }

    #[test]
    fn an_escaped_value_selects_exactly_itself(id in ".{0,8}") {
        let escaped: String = id.bytes().map(|byte| format!("\\{byte:03o}")).collect();
        let classes: String = id.chars().map(|letter| format!(r"[\x{{{:x}}}]", u32::from(letter))).collect();
        for text in [format!(r#"ID == "{escaped}""#), format!("ID matches `^{classes}$`")] {
            let accepts = |id: &str| run(&text, &SERVICE, &json!({"ID": id})).unwrap();
            prop_assert!(accepts(&id));
            prop_assert!(!accepts(&(id.clone() + "a")));
        }
    }
}

#[test]
fn an_invalid_or_excessive_expression_is_refused_without_a_row() {
    let cases = [
        ("ID == a or Nope == 1", "unknown selector \"Nope\", use one of Kind, ID"),
        ("Tags == a", "use in, contains or is empty"),
        ("Port == 1.5", "expected an integer"),
        ("Address == 1.2.3.4", "double quotes"),
        (r"ID matches `[+-\d]`", "regular expression"),
        ("ID matches `(?x)a`", "regular expression"),
        ("ID matches `((a{999}){999}){999}`", "too large"),
        (&["ID matches `.{999}`"; 99].join(" or "), "too large"),
        (&format!("ID matches `(?i){}`", r"\p{Any}".repeat(99)), "too many classes"),
        (&"(".repeat(TEXT_BYTES_MAX), "too deeply"),
        (&"not ".repeat(DEPTH_MAX + 1), "too deeply"),
        (&" ".repeat(TEXT_BYTES_MAX + 1), "too long"),
    ];
    for (text, problem) in cases {
        let error = Filter::parse(text, &SERVICE).err().expect(text).to_string();
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn too_much_work_is_an_error_and_never_a_shorter_list() {
    let row = json!({"ID": "a".repeat(10_000)});
    let count = |rows| {
        let filter = Filter::parse("ID matches `a|b{999}`", &SERVICE).unwrap();
        filter.apply(|predicate| (0..rows).filter(|_| predicate.accepts(&row)).count())
    };
    assert_eq!(count(10).unwrap(), 10);
    assert!(count(20).is_err());
}
