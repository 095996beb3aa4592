//! The limits hold for each format, in readers and publishers alike.

use crate::error::{ErrorKind, Result};
use crate::item::{Reading, parse};
use crate::tree::{Items, build, check};

/// Returns namespaces that grow with `scale`, each in another way.
fn shapes(scale: usize) -> Vec<Items> {
    let one = |path: &str, text: String| Items::from([(path.to_owned(), text.into())]);
    let many = |count: usize, suffix: &str, text: String| -> Items {
        (0..count).map(|index| (format!("k{index}{suffix}"), text.clone().into())).collect()
    };
    let list = |element: &str, count: usize| format!("[{}]", vec![element; count].join(","));
    let dotted: String = (0..30 * scale).map(|index| format!("k{index}{}=1\n", ".a".repeat(25))).collect();
    vec![
        one("list.json", list("0", 3000 * scale)),
        one("objects.json", list(r#"{"":{}}"#, 500 * scale)),
        one("long-key.json", format!(r#"{{"{}":{}}}"#, "k".repeat(100_000), list("0", 10 * scale))),
        one("text.yaml", format!("a: &a {}\nb: {}", "x".repeat(500_000), list("*a", scale / 2))),
        one("nodes.yaml", format!("a: &a {}\nb: {}", list("0", 4000), list("*a", scale / 2))),
        one("documents.yaml", "a: 1\n---\n".repeat(2 * scale)),
        one("documents.properties", "a=1\n#---\n".repeat(2 * scale)),
        one("elements.properties", format!("{}[]={}", "k".repeat(100_000), "0,".repeat(10 * scale))),
        one("dotted.toml", dotted.clone()),
        one("dotted.properties", dotted),
        one("comment.env", "#".repeat(10_000 * scale)),
        many(400 * scale, "", String::new()),
        many(20 * scale, &"/a".repeat(30), String::new()),
        many(scale, ".txt", "x".repeat(200_000)),
        many(scale, ".json", list("[]", 1000)),
    ]
}

fn publish(items: &Items) -> Result<()> {
    let (path, value) = items.first_key_value().unwrap();
    parse(path, value, Reading::Default)?;
    check(items, &[path.as_str()])
}

#[test]
fn publishers_and_readers_reject_each_kind_of_expansion() {
    for items in shapes(2) {
        build(&items, Reading::Default).unwrap();
        publish(&items).unwrap();
    }
    for (index, items) in shapes(100).iter().enumerate() {
        for outcome in [build(items, Reading::Default).map(drop), publish(items)] {
            assert_eq!(outcome.map_err(|error| error.kind()), Err(ErrorKind::InvalidConfig), "shape {index}");
        }
        check(items, &["removed"]).expect("a removal always works");
    }
}
