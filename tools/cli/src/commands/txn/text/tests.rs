//! Valid and invalid transaction texts.

use folkmoot_client::{Delete, Get, Keys, Put};

use super::*;

fn parse(text: &[u8]) -> Result<Txn> {
    super::parse(text).map(|(txn, _)| txn)
}

fn only_compare(line: &str) -> Compare {
    compare(line.as_bytes()).expect(line)
}

fn only_request(line: &str) -> Op {
    operation(line.as_bytes()).expect(line).0
}

fn refusal(text: &str) -> String {
    parse(text.as_bytes()).expect_err(text).message().to_owned()
}

#[test]
fn three_lists_make_a_transaction() {
    let text = "mod(\"a\") > \"0\"\nvalue(\"b\") = \"x\"\n\nput a 1\nget a\n\ndel a\n\n";
    let txn = Txn::new()
        .when(Compare::mod_revision("a", Is::Greater, 0))
        .when(Compare::value("b", Is::Equal, "x"))
        .and_then(Put::new("a", "1"))
        .and_then(Get::new("a"))
        .or_else(Delete::new("a"));
    assert_eq!(parse(text.as_bytes()), Ok(txn));
}

#[test]
fn every_list_may_be_empty() {
    assert_eq!(parse(b"\n\n\n"), Ok(Txn::new()));
    assert_eq!(parse(b"\n\n"), Ok(Txn::new()));
}

#[test]
fn the_last_list_needs_no_trailing_newline() {
    assert_eq!(parse(b"\n\ndel a"), Ok(Txn::new().or_else(Delete::new("a"))));
}

#[test]
fn an_incomplete_transaction_is_rejected() {
    assert!(refusal("mod(\"a\") > \"0\"").contains("ends within its conditions"));
    assert!(refusal("\nput a 1").contains("ends within its success requests"));
    assert!(refusal("\nput a 1\n").contains("ends within its success requests"));
}

#[test]
fn a_fourth_list_is_rejected() {
    assert!(refusal("\n\n\n\nput a 1\n").ends_with("line=5"));
}

#[test]
fn crlf_line_endings_are_accepted() {
    assert_eq!(parse(b"\r\nput a 1\r\n\r\n"), Ok(Txn::new().and_then(Put::new("a", "1"))));
}

#[test]
fn every_property_of_a_key_can_be_compared() {
    let cases = [
        (["ver", "version"], Compare::version("k", Is::Equal, 31)),
        (["c", "create"], Compare::create_revision("k", Is::Equal, 31)),
        (["m", "mod"], Compare::mod_revision("k", Is::Equal, 31)),
        (["val", "value"], Compare::value("k", Is::Equal, "31")),
        (["lease", "lease"], Compare::lease("k", Is::Equal, 0x31)),
    ];
    for (names, compare) in cases {
        for name in names {
            assert_eq!(only_compare(&format!("{name}(\"k\") = \"31\"")), compare);
        }
    }
}

#[test]
fn every_operator_is_accepted_with_and_without_blanks() {
    for (sign, is) in [("=", Is::Equal), ("!=", Is::NotEqual), ("<", Is::Less), (">", Is::Greater)] {
        let compare = Compare::mod_revision("k", is, 1);
        assert_eq!(only_compare(&format!("mod(\"k\") {sign} \"1\"")), compare);
        assert_eq!(only_compare(&format!("mod( \"k\" ){sign}\"1\"")), compare);
    }
}

#[test]
fn a_key_may_contain_parentheses_and_escapes() {
    let compare = Compare::mod_revision("a(b)\"\0", Is::Equal, 1);
    assert_eq!(only_compare(r#"mod("a(b)\"\x00") = "1""#), compare);
}

#[test]
fn malformed_comparisons_are_rejected_with_their_line() {
    let cases = [
        ("foo", "no key in parentheses"),
        ("mod(k) = \"1\"", "the key is not in double quotes"),
        ("mod(\"k\" = \"1\"", "no closing parenthesis"),
        ("mod(\"k\") >= \"1\"", "the value is not in double quotes"),
        ("mod(\"k\") ~ \"1\"", "none of = != < >"),
        ("mod(\"k\") = 1", "the value is not in double quotes"),
        ("mod(\"k\") = \"x\"", "not a number"),
        ("mod(\"k\") = \"1\" and", "unexpected text"),
        ("size(\"k\") = \"1\"", "only version, create"),
        ("mod(\"k) = \"1\"", "no closing parenthesis"),
    ];
    for (line, reason) in cases {
        let message = refusal(&format!("mod(\"a\") = \"1\"\n{line}\n\n\n\n"));
        assert!(message.starts_with("malformed comparison: "), "{message}");
        assert!(message.contains(reason), "{line}: {message}");
        assert!(message.ends_with("line=2"), "{message}");
    }
}

#[test]
fn operations_take_the_flags_of_their_commands() {
    let put = Put::new("a b", "c\nd").lease(0x1f).prev();
    assert_eq!(only_request(r#"put "a b" --lease=1f "c\nd" --prev-kv"#), Op::Put(put));
    assert_eq!(only_request("get a/ --prefix --limit 5"), Op::Get(Get::prefix("a/").limit(5)));
    assert_eq!(only_request("rm a --range-end b"), Op::Delete(Delete::new(Keys::range("a".."b"))));
    assert_eq!(only_request("del a b --prev-kv"), Op::Delete(Delete::new(Keys::range("a".."b")).prev()));
}

#[test]
fn flags_and_arguments_select_keys() {
    let cases = [
        ("k", Keys::one("k")),
        ("a b", Keys::range("a".."b")),
        ("a/ --prefix", Keys::range("a/".."a0")),
        ("k --from-key", Keys::range("k"..)),
        ("'' --prefix", Keys::all()),
        ("'' --from-key", Keys::all()),
    ];
    for (arguments, keys) in cases {
        assert_eq!(only_request(&format!("get {arguments}")), Op::Get(Get::new(keys)), "{arguments}");
    }
}

#[test]
fn values_need_not_be_text() {
    assert_eq!(only_request(r#"put k "\xff\x00""#), Op::Put(Put::new("k", b"\xff\0")));
}

#[test]
fn invalid_operations_are_rejected_with_their_line() {
    for line in [
        "frob a",
        "put a",
        "get",
        "get a b --prefix",
        "put a b c",
        "put a \"b",
        "get --what a",
        "help",
        "get --help",
    ] {
        let message = refusal(&format!("\n{line}\n\n\n"));
        assert!(message.starts_with("invalid request: "), "{line}: {message}");
        assert!(message.ends_with("line=2"), "{line}: {message}");
        assert!(!message.contains('\n'), "{line}: {message}");
    }
}
