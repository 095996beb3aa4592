//! A template computes with the meaning of each value or fails, and rewriting changes nothing else.

use folkmoot_client::unstable::config::parse_as_written;
use minijinja::{Environment, UndefinedBehavior, Value, context};
use proptest::prelude::*;

use super::errors::failure;
use super::rewrite::Originals;
use super::templates::environment;
use super::values::from_tree;

const DOCUMENT: &str = "
ratio: 0.50
version: 1.10
mask: 0x10
off: False
port: 80
nothing: null
four: '4'
no: 'false'
word: auto
ports: {80: http, 443: https}
weights: [10, 0.50, 9, 0.5, 1e1]
hosts: [{name: b, load: 0.50, up: False}, {name: a, load: 0.25, up: true}, {name: c, load: 0.5, up: True}]
";

fn render(document: &str, template: &str) -> Result<String, String> {
    let originals = Originals::default();
    let tree = from_tree(&parse_as_written("yaml", document).unwrap());
    let rendered = environment().unwrap().render_named_str("t", &originals.rewrite(template.into()), tree);
    rendered.map_err(|error| failure(&error, &originals, &[]).message().to_owned())
}

fn evaluate(expression: &str) -> Result<String, String> {
    render(DOCUMENT, &format!("{{{{ {expression} }}}}"))
}

#[test]
fn a_value_computes_with_its_meaning_and_prints_as_written() {
    for (expression, expected) in [
        ("[ratio > 0.9, ratio, ratio * 2, -mask, mask + 1, 0 < ratio < 1]", "[false,0.50,1.0,-16,17,true]"),
        (
            "[ratio == 0.5, version == '1.10', four == 4, port == '80', word == 4]",
            "[true,true,true,true,false]",
        ),
        (
            "[not off, off == false, off is false, off is boolean, ratio is string]",
            "[true,true,true,true,false]",
        ),
        ("'v' ~ version ~ off ~ true ~ ('x' if off)", "v1.10Falsetrue"),
        (
            "[ports[80], ports.443, ports[port], {4: 'a'}[four], {'1.10': 'b'}[version]] | join",
            "httphttpshttpab",
        ),
        (
            "[80 in ports, 81 not in ports, 0.5 in [ratio], '80' in [port], [ratio] == [0.5]] | unique",
            "[true]",
        ),
        (
            "[weights | sort, weights | max, weights | min, weights | sum]",
            "[[0.50,0.5,9,10,1e1],10,0.50,30.0]",
        ),
        ("[four + '.' + four, version in ['1.1', '1.10'], '09:30' < '10:00']", r#"["4.4",true,true]"#),
        ("'a&b c' | urlencode", "a%26b%20c"),
        ("{'x': 1, 'y': 'a&b'} | urlencode", "x=1&y=a%26b"),
        ("weights | unique | join(' ')", "10 0.50 9"),
        ("weights | select('lt', 1) | map('round', 1) | list", "[0.5,0.5]"),
        ("hosts | sort(attribute='load,name', reverse=true) | join('', 'name')", "cba"),
        ("hosts | selectattr('up') | join(attribute='name')", "ac"),
        ("hosts | groupby('load') | map(attribute='grouper') | list", "[0.25,0.50]"),
        ("{'a': ratio, 'b': 0.25} | dictsort(by='value') | map('first') | join", "ba"),
        ("'%s %.1f %d%%' | format(ratio, ratio, mask)", "0.50 0.5 16%"),
        ("[version | split('.'), version[:1], version | replace('.', port)]", r#"[["1","10"],"1","18010"]"#),
        (
            "[range(mask) | length, mask is even, four | int * 2, no | bool, nothing | int(3)]",
            "[16,true,8,false,3]",
        ),
        (
            "['ab' * 2, ('-' ~ '=') * 2, word + '1', word or 'x', 'y' if four]",
            r#"["abab","-=-=","auto1","auto","y"]"#,
        ),
    ] {
        assert_eq!(evaluate(expression).as_deref(), Ok(expected), "{expression}");
    }
}

#[test]
fn a_template_that_cannot_be_right_names_its_line_and_the_remedy() {
    for (expression, remedy) in [
        ("four * 2", "apply int"),
        ("word * 2", "apply int"),
        ("four > 10", "apply int"),
        ("four > '10'", "apply int"),
        ("four + four", "join them with ~"),
        ("four + 1", "apply int"),
        ("four is odd", "apply int"),
        ("[four, '10'] | max", "apply int"),
        ("[four, 10] | sort", "map(\"float\")"),
        ("'%d' | format(four)", "apply int"),
        ("version == '1.1'", "apply int, float, bool or string"),
        ("1 if no", "apply bool"),
        ("not no", "apply bool"),
        ("no or 1", "apply bool"),
        ("[no] | select | list", "apply bool"),
        ("nothing > 1", "null"),
        ("nothing | int", "null"),
        ("'a' ~ nothing", "null"),
        ("'a' not in nothing", "default([], true)"),
        ("nothing | join", "default([], true)"),
        ("word | join(',')", "brackets"),
        ("word | list", "brackets"),
        ("port | first", "brackets"),
        ("'0' != false", "apply int, float, bool or string"),
        ("'5s' > '10s'", "units or versions"),
        ("'v1.9' < 'v1.10'", "units or versions"),
        ("['512m', '1g'] | max", "units or versions"),
        ("ports.items()", "use a filter"),
        ("80 in '8080'", "split"),
        ("hosts | unique(attribute='nmae')", "check its name"),
        ("hosts | sort(attribute='nmae')", "check its name"),
        ("hosts | groupby('nmae')", "check its name"),
        ("hosts | sum(attribute='nmae')", "check its name"),
        ("hosts | max(attribute='nmae')", "check its name"),
        ("hosts | selectattr('nmae') | list", "undefined"),
        ("hosts | rejectattr('nmae', 'none') | list", "undefined"),
        ("hosts | map(attribute='nmae') | unique", "undefined"),
    ] {
        let error = render(DOCUMENT, &format!("{{{{ 1 +\n1 }}}}\n{{{{ {expression} }}}}")).unwrap_err();
        assert!(
            error.contains(remedy) && error.contains("line=3") && !error.contains("__"),
            "{expression}: {error}"
        );
    }

    for list in ["nothing", "word", "port"] {
        assert!(
            render(DOCUMENT, &format!("{{% for x in {list} %}}{{% endfor %}}"))
                .unwrap_err()
                .contains("as a list")
        );
    }
}

#[test]
fn an_error_quotes_the_expression_as_its_author_wrote_it() {
    for (expression, quoted) in [
        ("1 + ((port + 1) * 2 > four)", "(port + 1) * 2 > four"),
        ("port * 2 ~ hosts[0].typo.name", "typo"),
        ("port + 1 ~ word | join", "word | join"),
    ] {
        let error = evaluate(expression).unwrap_err();
        assert!(
            error.split_once("expression=").unwrap().1.contains(quoted) && !error.contains("__"),
            "{error}"
        );
    }
}

#[test]
fn a_template_that_makes_too_much_text_is_refused() {
    let line = "x".repeat(1000);
    let print = format!("{{% for _ in range(100000) %}}{line}{{% endfor %}}");
    for template in [
        format!("{{% set all %}}{print}{{% endset %}}"),
        print.replace(&line, "{{ line }}"),
        "{% set n = namespace(s=line) %}{% for _ in range(20) %}{% set n.s = n.s ~ n.s %}{% endfor %}".into(),
        print,
    ] {
        assert!(render(&format!("line: {line}"), &template).unwrap_err().contains("80 MB"));
    }
}

#[test]
fn statements_keep_their_output() {
    let template = "{%- macro tag(name, n=1 + 1) -%} a text that is long enough {{ name * n }}{{ caller() if caller }}
        {%- endmacro %}{% call tag(2) %}, and another long text{% endcall %}{% raw -%} {{ this one stays as it is }}{% endraw %}
        {% for x in [[1, [2]], 3] if x not\nin [4] recursive %}{{ loop(x) if x is sequence else x + loop.depth }}{% endfor %}
        {% filter upper | replace('A', 'B') %}{% with a = 1 + 1 %}a{{ a }}{% endwith %}{% endfilter %}{% set a, b = 1 + 1, 2 %}
        {% if a is divisibleby [[2]][0].0 and a is eq {'k': 2}['k' ~ ''] %}{{ b }}{% elif not a %}{% endif %}";
    assert_eq!(render("{}", template).unwrap(), Environment::new().render_str(template, ()).unwrap());
}

/// Generates expressions over the integers `a` and `b` and the list `l`, with any nesting and spacing.
///
/// Parentheses keep each operand valid, because a chain such as `a < b < c` evaluates all of them, unlike in Jinja.
fn expressions() -> impl Strategy<Value = String> {
    let leaves = prop::sample::select(vec!["a", "b", "2", "0", "l.0", "l[1]", "(a)", "l[:1][0]"])
        .prop_map(String::from);
    leaves.prop_recursive(4, 24, 3, |inner| {
        let forms = vec![
            "X+Y",
            "X - Y",
            "X*Y",
            "X // 2",
            "-X",
            "(X)",
            "( X )",
            "X<Y",
            "X >= Y",
            "X==Y",
            "X != Y",
            "X <= Y<Z",
            "X and Y",
            "X or Y",
            "not X",
            "X if Y else Z",
            "(X in l)",
            "(X not\n in [Y, Z])",
            "(X in (Y,Z))",
            "l[(X) % 2]",
            "X|abs",
            "[X, Y]|sum",
            "(X is odd)",
            "X is not eq(Y)",
            "{'k':X}['k']",
            "((X) ~ '')|length",
        ];
        (prop::sample::select(forms), inner.clone(), inner.clone(), inner)
            .prop_map(|(form, x, y, z)| form.replace('X', &x).replace('Y', &y).replace('Z', &z))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn any_spelling_of_the_numbers_gives_the_result_of_jinja(expression in expressions(), a in 0..20, b in 0..20) {
        let template = format!("{{{{ (({expression}) + 0) | int }}}}");
        let mut jinja = Environment::new();
        jinja.set_undefined_behavior(UndefinedBehavior::Strict);
        let expected = jinja.render_str(&template, context! { a, b, l => Value::from(vec![b, a]) });
        prop_assume!(expected.is_ok());

        let mut documents = vec![format!("{{a: {a}, b: {b}, l: [{b}, {a}]}}")];
        // The length of a text depends on the spelling.
        if !expression.contains('~') {
            documents.push(format!("{{a: {a:#x}, b: +{b}, l: [{b:#o}, {a:#x}]}}"));
        }
        for document in documents {
            prop_assert_eq!(render(&document, &template), Ok(expected.as_ref().unwrap().clone()), "{}", document);
        }
    }
}
