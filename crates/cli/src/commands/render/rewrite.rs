//! Inserts the functions of [`super::operators`] into a template, because the engine has no hook for its operators.
//!
//! `a > 1` becomes `_compare(a, ">", 1)`, and `a ~ b` becomes `_text(a) ~ _text(b)`. All lines keep their numbers.

use minijinja::machinery::{Token, parse, tokenize};
use minijinja::syntax::SyntaxConfig;

/// The words that end the expression before them.
const KEYWORDS: [&str; 11] =
    ["and", "or", "in", "if", "else", "as", "import", "ignore", "with", "without", "recursive"];
/// The operators, from the loosest to the tightest.
const PRECEDENCE: [Role; 4] = [Role::Comparison, Role::Sum, Role::Concatenation, Role::Product];

#[derive(Clone, Copy, PartialEq)]
enum Role {
    /// The start of a statement.
    Tag,
    /// A keyword, a comma, or another thing between two expressions.
    Separator,
    /// A name, a number, or brackets with their content.
    Atom,
    Quoted,
    /// A dot, a pipe or a sign, after which the operand continues.
    Link,
    Is,
    TestName,
    Comparison,
    Sum,
    Concatenation,
    Product,
}

struct Piece<'a> {
    role: Role,
    /// The source since the previous piece, including all that is outside of expressions.
    gap: &'a str,
    text: String,
}

/// Returns the role of a token, which depends on that of the `previous` one: `-` is a sign or a subtraction, and a word
/// after a dot or a pipe is never a keyword.
fn role_of(token: &Token<'_>, previous: Role) -> Role {
    let follows_operand = matches!(previous, Role::Atom | Role::Quoted | Role::TestName);
    match token {
        Token::BlockStart => Role::Tag,
        Token::Ident(word) => match (previous, *word) {
            (Role::Link, _) => Role::Atom,
            // In `x is not defined`, both `is` and `not` lead to the name of the test.
            (Role::Is, "not") | (_, "is") => Role::Is,
            (Role::Is, _) => Role::TestName,
            // The first word of a tag names its statement, such as `for`.
            (Role::Tag, _) | (_, "not" | "in") => Role::Separator,
            _ if follows_operand && KEYWORDS.contains(word) => Role::Separator,
            _ => Role::Atom,
        },
        Token::Int(_) | Token::Int128(_) | Token::Float(_) => Role::Atom,
        Token::Str(_) | Token::String(_) => Role::Quoted,
        Token::Dot | Token::Pipe => Role::Link,
        // A sign, as in `2 * -1` or `x is gt -1`.
        Token::Minus if !follows_operand || previous == Role::TestName => Role::Link,
        Token::Eq | Token::Ne | Token::Lt | Token::Lte | Token::Gt | Token::Gte => Role::Comparison,
        Token::Plus | Token::Minus => Role::Sum,
        Token::Tilde => Role::Concatenation,
        Token::Mul | Token::Div | Token::FloorDiv | Token::Mod | Token::Pow if follows_operand => {
            Role::Product
        }
        _ => Role::Separator,
    }
}

/// Returns whether a token is a text of the template, or the delimiter of a tag.
fn is_outside_expressions(token: &Token<'_>) -> bool {
    matches!(
        token,
        Token::TemplateData(_)
            | Token::BlockStart
            | Token::BlockEnd
            | Token::VariableStart
            | Token::VariableEnd
    )
}

/// Returns the template with calls inserted for its operators: `a ~ b` becomes `_text(a) ~ _text(b)`. One with a syntax
/// error stays as it is, so that the engine reports the original.
///
/// Each token becomes a piece. Brackets are rewritten when they close, so the innermost first, and the rest at the end.
pub fn rewrite(source: &str) -> String {
    if parse(source, "", SyntaxConfig::default()).is_err() {
        return source.to_owned();
    }

    let mut pieces: Vec<Piece<'_>> = Vec::new();
    let mut open_brackets = Vec::new();
    // The offset in `source` up to which the pieces have its text.
    let mut end = 0;
    let in_expression = false;
    for (token, span) in tokenize(source, in_expression, SyntaxConfig::default()).map_while(Result::ok) {
        let previous = pieces.last().map_or(Role::Separator, |piece| piece.role);
        let role = role_of(&token, previous);
        // Such a token only separates expressions. Its source is copied with the gap of the next piece.
        if is_outside_expressions(&token) {
            pieces.push(Piece { role, gap: "", text: String::new() });
            continue;
        }

        let start = span.start_offset as usize;
        let gap = &source[end..start];
        end = span.end_offset as usize;

        let mut text = source[start..end].to_owned();
        // These two filters get their input converted here, by the filter `_text`. The module `filters` cannot wrap
        // them: the engine exports them without their limits and named arguments.
        if matches!(&*text, "indent" | "replace") && pieces.last().is_some_and(|piece| piece.text == "|") {
            text.insert_str(0, "_text|");
        }
        pieces.push(Piece { role, gap, text });

        match token {
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => open_brackets.push(pieces.len() - 1),
            // The brackets and their rewritten content become one operand of the expression around them.
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                let mut group = pieces.split_off(open_brackets.pop().unwrap_or_default());
                let gap = std::mem::take(&mut group[0].gap);
                pieces.push(Piece { role: Role::Atom, gap, text: rewrite_sequence(&mut group) });
            }
            _ => {}
        }
    }
    rewrite_sequence(&mut pieces) + &source[end..]
}

/// Rewrites expressions that each end with a separator, and returns their source.
fn rewrite_sequence(pieces: &mut [Piece<'_>]) -> String {
    // `before` and `after` are the separators on the two sides of an expression.
    let mut before = "";
    let mut is_in_condition = false;
    for part in pieces.split_inclusive_mut(|piece| matches!(piece.role, Role::Tag | Role::Separator)) {
        let Some((separator, expression)) = part.split_last_mut() else { continue };
        let after = separator.text.as_str();
        rewrite_operators(expression);

        // An expression whose truth is tested gets `_condition`. The operands of `in` and `not in` are not tested
        // themselves.
        let is_membership = before == "in" || matches!(after, "in" | "not");
        let is_tested = is_in_condition || before == "not" || matches!(after, "and" | "or");
        if is_tested && !is_membership {
            wrap(expression, "_condition");
        }

        // A condition begins after `if` or `elif`, and continues across these four words.
        if !matches!(after, "and" | "or" | "not" | "in") {
            is_in_condition = matches!(after, "if" | "elif");
        }
        before = after;
    }
    pieces.iter().flat_map(|piece| [piece.gap, &piece.text]).collect()
}

/// Splits an expression at its loosest operator, rewrites each operand in the same way, and wraps it in the conversion
/// for that operator. A comparison that needs no conversion becomes a call of `_compare`.
fn rewrite_operators(expression: &mut [Piece<'_>]) {
    let is_present = |role: &Role| expression.iter().any(|piece| piece.role == *role);
    let Some(loosest) = PRECEDENCE.into_iter().find(is_present) else { return };
    let is_operator = |piece: &Piece<'_>| piece.role == loosest;
    let is_quoted = |operand: &[Piece<'_>]| matches!(operand, [Piece { role: Role::Quoted, .. }]);

    let is_equality = expression.iter().any(|piece| matches!(piece.text.as_str(), "==" | "!="));
    let conversion = match loosest {
        // `version == "1.10"` must not hold for 1.1.
        Role::Comparison if is_equality && expression.split(is_operator).any(is_quoted) => Some("_spelling"),
        Role::Comparison => None,
        Role::Sum => Some("_typed"),
        Role::Concatenation => Some("_text"),
        _ => Some("_number"),
    };

    for operand in expression.split_mut(is_operator).filter(|operand| !is_quoted(operand)) {
        rewrite_operators(operand);
        if let Some(function) = conversion {
            wrap(operand, function);
        }
    }

    if conversion.is_none() {
        // `a < b` becomes `_compare(a, "<", b)`.
        for operator in expression.iter_mut().filter(|piece| is_operator(piece)) {
            operator.text = format!(", {:?},", operator.text);
        }
        wrap(expression, "_compare");
    }
}

/// Turns `expression` into the call `function(expression)`.
fn wrap(expression: &mut [Piece<'_>], function: &str) {
    if let Some(first) = expression.first_mut() {
        first.text = format!(" {function}({}", first.text);
    }
    if let Some(last) = expression.last_mut() {
        last.text.push(')');
    }
}

#[cfg(test)]
mod tests {
    use minijinja::Environment;

    use super::super::operators;
    use super::*;

    #[test]
    fn a_template_without_doubtful_values_keeps_its_meaning() {
        let mut environment = Environment::new();
        operators::install(&mut environment);
        let check = |template: &str| {
            let run = |source: &str| environment.render_str(source, ()).ok();
            let expected = run(template);
            assert!(expected.is_none() || run(&rewrite(template)) == expected, "{}", rewrite(template));
            expected.is_some()
        };

        let operators = ["+", "-", "*", "//", "%", "**", "==", "<", ">=", "and", "or not", "if 0 else"];
        for first in operators {
            for second in operators {
                check(&format!("{{{{ 7 {first} -2 | abs {second} (1 + [3][0]) }}}}"));
            }
        }
        for template in [
            "é {#- a > b #} {{-1+2-}} {% raw %}{{ a ~ b }}{% endraw %}\n",
            "{% for a, b in [(1, 2)] + [(3, 4)] if a > 1 recursive %}{{ a ~ 'é' ~ b * 2 }}{% endfor %}",
            "{%if(1)and 'no' not in ['a'] and x is not defined and 0 is gt -1-%} a{% elif 1 %}b{% endif %}",
            "{% macro m(a=1+1) %}{{ a * 2 }}{% endmacro %}{{ m() ~ m(*[1] + []) ~ m(a={'if': 1}.if + 1) }}",
            "{% include 'a' ~ 1 ignore missing %}{{ '0' * 3 ~ ('a' if 0) ~ 'abc'[1+0:-1] }}",
        ] {
            assert!(check(template), "{template}");
        }
    }
}
