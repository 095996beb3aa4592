//! The reason for which a reader has rejected a release, as a sentence for people.

/// The fields that end a reader's error, in their order. Whoever shows the reason already names the release.
const LOCATION: [&str; 3] = [" namespace=", " environment=", " revision="];
const PATH: &str = " path=\"";

/// Turns `too small path="a/b" namespace="shop" revision=7` into `too small (at a/b)`.
///
/// Readers of any version and language store this text, and no field has its parts. Any other text stays as it is.
pub fn describe_rejection(reason: &str) -> String {
    let mut rest = reason;
    for field in LOCATION.into_iter().rev() {
        if let Some((before, _)) = rest.rsplit_once(field).filter(|(_, value)| !value.contains(' ')) {
            rest = before;
        }
    }

    let mut text = String::new();
    while let Some((before, after)) = rest.split_once(PATH)
        && let Some((path, after)) = after.split_once('"')
    {
        text += before;
        if !path.is_empty() {
            text += &format!(" (at {path})");
        }
        rest = after;
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_keeps_its_paths_and_loses_the_other_fields() {
        for (reason, shown) in [
            (r#"too small path="a/b" namespace="shop" environment="prod" revision=7"#, "too small (at a/b)"),
            (
                r#"no int path="a"; missing path="b" namespace="shop" revision=7"#,
                "no int (at a); missing (at b)",
            ),
            (r#"no map path="" namespace="shop" revision=7"#, "no map"),
            ("unknown revision=3 of the schema", "unknown revision=3 of the schema"),
            (r#"cut off path="a"#, r#"cut off path="a"#),
        ] {
            assert_eq!(describe_rejection(reason), shown);
        }
    }
}
