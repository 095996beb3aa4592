//! Rewrites a template, so that each operand, condition and filter passes through our rules.
//!
//! The engine has no hooks for operators, so `a < b` becomes `(a)|__compare("<", b)`. Lines keep their numbers.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use minijinja::machinery::ast::{BinOp, BinOpKind, Call, CallArg, Expr, Macro, Stmt, UnaryOpKind};
use minijinja::machinery::{Span, parse};
use minijinja::syntax::SyntaxConfig;
use parking_lot::Mutex;

/// Begins the name of each filter and test that the rewritten template calls.
pub const PREFIX: &str = "__";
/// A shorter text costs less to print than to count.
const COUNTED_TEXT_BYTES_MIN: usize = 16;
/// Each comes before those that it begins with.
const COMPARISONS: [&str; 8] = ["==", "!=", "<=", ">=", "<", ">", "in", "not"];

/// The replacement of a part of a template, which is empty for an insertion.
struct Edit {
    replaced: Range<usize>,
    text: String,
    /// The expression to blame for an error within `text`.
    blamed: Option<Range<usize>>,
}

/// A template as its author wrote it.
pub struct Original {
    /// Its text.
    pub text: String,
    edits: Vec<Edit>,
}

impl Original {
    /// Returns the part of this text that has become `range` of the rewritten one.
    pub fn locate(&self, range: Range<usize>) -> Range<usize> {
        let (start, edit) = self.trace(range.start);
        edit.and_then(|edit| edit.blamed.clone()).unwrap_or_else(|| start..self.trace(range.end).0)
    }

    /// Returns the origin of an offset in the rewritten text, and the edit in which it lies.
    fn trace(&self, mut offset: usize) -> (usize, Option<&Edit>) {
        for edit in &self.edits {
            let Some(within) = offset.checked_sub(edit.replaced.start) else { break };
            if within < edit.text.len() {
                return (edit.replaced.start, Some(edit));
            }
            offset = offset - edit.text.len() + edit.replaced.len();
        }
        (offset, None)
    }
}

/// The originals of all templates, by their rewritten texts.
#[derive(Clone, Default)]
pub struct Originals(Arc<Mutex<HashMap<String, Arc<Original>>>>);

impl Originals {
    /// Returns the text to pass to the engine. An invalid template stays as it is, so the engine reports it.
    pub fn rewrite(&self, text: String) -> String {
        let mut rewriter = Rewriter { text: &text, edits: Vec::new() };
        if let Ok(template) = parse(&text, "", SyntaxConfig::default()) {
            rewriter.statement(&template);
        }
        // The sort is stable, so an inner expression is closed before an outer one.
        let mut edits = rewriter.edits;
        edits.sort_by_key(|edit| edit.replaced.start);

        let mut rewritten = String::new();
        let mut end = 0;
        for edit in &edits {
            rewritten += &text[end..edit.replaced.start];
            rewritten += &edit.text;
            end = edit.replaced.end;
        }
        rewritten += &text[end..];

        self.0.lock().insert(rewritten.clone(), Arc::new(Original { text, edits }));
        rewritten
    }

    /// Returns the original of a rewritten text.
    pub fn of(&self, rewritten: &str) -> Option<Arc<Original>> {
        self.0.lock().get(rewritten).cloned()
    }
}

fn end(expression: &Expr<'_>) -> usize {
    expression.span().end_offset as usize
}

fn is_comparison(operation: &BinOp<'_>) -> bool {
    use BinOpKind::{Eq, Gt, Gte, In, Lt, Lte, Ne};
    matches!(operation.op, Eq | Ne | Lt | Lte | Gt | Gte | In)
}

fn is_constant_text(expression: &Expr<'_>) -> bool {
    matches!(expression, Expr::Const(constant) if constant.value.as_str().is_some())
}

/// Collects the edits of one template.
struct Rewriter<'a> {
    text: &'a str,
    edits: Vec<Edit>,
}

impl Rewriter<'_> {
    fn statements(&mut self, statements: &[Stmt<'_>]) {
        statements.iter().for_each(|statement| self.statement(statement));
    }

    fn statement(&mut self, statement: &Stmt<'_>) {
        match statement {
            Stmt::Template(template) => self.statements(&template.children),
            Stmt::EmitRaw(text) => self.count_text(text.raw),
            Stmt::EmitExpr(print) => self.expression(&print.expr),
            Stmt::ForLoop(each) => {
                self.pass_through("items", &each.iter);
                each.filter_expr.iter().for_each(|condition| self.condition(condition));
                self.statements(&each.body);
                self.statements(&each.else_body);
            }
            Stmt::IfCond(branch) => {
                self.condition(&branch.expr);
                self.statements(&branch.true_body);
                self.statements(&branch.false_body);
            }
            Stmt::WithBlock(block) => {
                self.expressions(block.assignments.iter().map(|(_, value)| value));
                self.statements(&block.body);
            }
            Stmt::Set(set) => self.expression(&set.expr),
            Stmt::SetBlock(block) => {
                self.expressions(&block.filter);
                self.statements(&block.body);
            }
            Stmt::FilterBlock(block) => {
                self.expression(&block.filter);
                self.statements(&block.body);
            }
            Stmt::AutoEscape(block) => self.statements(&block.body),
            Stmt::Block(block) if block.required => {}
            Stmt::Block(block) => self.statements(&block.body),
            Stmt::Import(import) => self.expression(&import.expr),
            Stmt::FromImport(import) => self.expression(&import.expr),
            Stmt::Extends(extends) => self.expression(&extends.name),
            Stmt::Include(include) => self.expression(&include.name),
            Stmt::Macro(definition) => self.definition(definition),
            Stmt::CallBlock(block) => {
                self.call(&block.call);
                self.definition(&block.macro_decl);
            }
            Stmt::Do(statement) => self.call(&statement.call),
            Stmt::Continue(_) | Stmt::Break(_) => {}
        }
    }

    fn definition(&mut self, definition: &Macro<'_>) {
        self.expressions(&definition.defaults);
        self.statements(&definition.body);
    }

    /// Makes a part of the template's own text count towards the limit each time that it's printed.
    fn count_text(&mut self, part: &str) {
        if part.len() < COUNTED_TEXT_BYTES_MIN {
            return;
        }
        let start = part.as_ptr().addr() - self.text.as_ptr().addr();
        // In a raw block, the tag would be printed.
        let last_tag = self.text[..start].trim_end().trim_end_matches(['%', '}', '-', '+']).trim_end();
        if !last_tag.ends_with("raw") {
            self.insert(start, &format!("{{% do {PREFIX}count({}) %}}", part.len()));
        }
    }

    fn expressions<'e>(&mut self, expressions: impl IntoIterator<Item = &'e Expr<'e>>) {
        expressions.into_iter().for_each(|expression| self.expression(expression));
    }

    fn expression(&mut self, whole: &Expr<'_>) {
        match whole {
            Expr::Var(_) | Expr::Const(_) => {}
            Expr::List(list) => self.expressions(&list.items),
            Expr::Tuple(tuple) => self.expressions(&tuple.items),
            Expr::Map(map) => self.expressions(map.keys.iter().chain(&map.values)),
            Expr::GetAttr(lookup) => self.expression(&lookup.expr),
            // The engine's own lookup names what is missing.
            Expr::GetItem(lookup) if is_constant_text(&lookup.subscript_expr) => {
                self.expression(&lookup.expr)
            }
            Expr::GetItem(lookup) => self.lookup(whole, &lookup.expr, &lookup.subscript_expr),
            Expr::Slice(slice) => {
                self.pass_through("sequence", &slice.expr);
                for bound in [&slice.start, &slice.stop, &slice.step].into_iter().flatten() {
                    self.operand("number", bound);
                }
            }
            Expr::Call(call) => self.call(call),
            Expr::UnaryOp(operation) => match operation.op {
                UnaryOpKind::Not => self.condition(&operation.expr),
                UnaryOpKind::Neg => self.operand("number", &operation.expr),
            },
            Expr::BinOp(operation) => self.operation(whole, operation),
            Expr::Compare(chain) => {
                self.comparison(whole, &chain.expr, chain.ops.iter().map(|link| &link.expr));
            }
            Expr::IfExpr(choice) => {
                self.expression(&choice.true_expr);
                self.condition(&choice.test_expr);
                self.expressions(&choice.false_expr);
            }
            Expr::Filter(filter) => {
                self.expressions(&filter.expr);
                self.rename(whole, filter.span());
                self.arguments(&filter.args);
            }
            Expr::Test(test) => {
                self.expression(&test.expr);
                self.rename(whole, test.span());
                self.arguments(&test.args);
                // Without parentheses, the argument would end with its first rewritten part.
                if let [CallArg::Pos(only)] = &test.args[..] {
                    self.insert(self.start(only), "(");
                    self.insert(end(only), ")");
                }
            }
        }
    }

    fn operation(&mut self, whole: &Expr<'_>, operation: &BinOp<'_>) {
        let BinOp { op, left, right } = operation;
        let rule = match op {
            _ if is_comparison(operation) => return self.comparison(whole, left, [right].into_iter()),
            BinOpKind::ScAnd | BinOpKind::ScOr => {
                self.condition(left);
                return self.expression(right);
            }
            BinOpKind::Add => {
                self.open_filter(whole, left, 1, "add(");
                self.expression(right);
                return self.insert(end(whole), ")");
            }
            BinOpKind::Concat => "text",
            BinOpKind::Mul => "factor",
            _ => "number",
        };
        self.operand(rule, left);
        self.operand(rule, right);
    }

    /// Applies a rule to an operand, unless it's known to obey. So a long chain doesn't nest.
    fn operand(&mut self, rule: &str, operand: &Expr<'_>) {
        use BinOpKind::{Concat, Div, FloorDiv, Pow, Rem, Sub};
        let obeys = match (rule, operand) {
            ("text", Expr::BinOp(inner)) => matches!(inner.op, Concat),
            ("text", _) => is_constant_text(operand),
            (_, Expr::BinOp(inner)) => matches!(inner.op, Sub | Div | FloorDiv | Rem | Pow),
            // A text that the author repeats is no accident, and the other operators refuse it.
            _ => matches!(operand, Expr::Const(_)),
        };
        if obeys { self.expression(operand) } else { self.pass_through(rule, operand) }
    }

    fn condition(&mut self, condition: &Expr<'_>) {
        match condition {
            Expr::BinOp(both) if matches!(both.op, BinOpKind::ScAnd | BinOpKind::ScOr) => {
                self.condition(&both.left);
                self.condition(&both.right);
            }
            Expr::BinOp(operation) if is_comparison(operation) => self.expression(condition),
            Expr::UnaryOp(_) | Expr::Compare(_) | Expr::Test(_) => self.expression(condition),
            _ => self.pass_through("condition", condition),
        }
    }

    /// Turns `a < b <= c` into `(a)|__compare("<", b, "<=", c)`.
    fn comparison<'e>(
        &mut self,
        whole: &Expr<'_>,
        first: &'e Expr<'e>,
        others: impl Iterator<Item = &'e Expr<'e>>,
    ) {
        let mut left = first;
        for right in others {
            let at = self.operator_after(left);
            let rest = &self.text[at..];
            let mut operator = COMPARISONS.into_iter().find(|known| rest.starts_with(known)).unwrap_or("");
            let mut length = operator.len();
            if operator == "not" {
                length = rest.find("in").map_or(length, |start| start + "in".len());
                operator = "not in";
            }

            let argument = format!("{operator:?},{}", "\n".repeat(rest[..length].matches('\n').count()));
            if std::ptr::eq(left, first) {
                self.open_filter(whole, left, length, &format!("compare({argument}"));
            } else {
                self.edits.push(Edit {
                    replaced: at..at + length,
                    text: format!(",{argument}"),
                    blamed: None,
                });
            }
            self.expression(right);
            left = right;
        }
        self.insert(end(whole), ")");
    }

    /// Turns `a[b]` and `a.0` into `((a)|__item(b))`.
    fn lookup(&mut self, whole: &Expr<'_>, container: &Expr<'_>, key: &Expr<'_>) {
        let has_brackets = self.text[self.operator_after(container)..].starts_with('[');
        self.insert(self.start(whole), "(");
        self.open_filter(whole, container, 1, "item(");
        self.expression(key);
        let replaced = end(whole) - usize::from(has_brackets)..end(whole);
        self.edits.push(Edit { replaced, text: "))".into(), blamed: None });
    }

    fn call(&mut self, call: &Call<'_>) {
        self.expression(&call.expr);
        match (&call.expr, &call.args[..]) {
            (Expr::Var(name), [CallArg::Pos(items)]) if name.id == "loop" => {
                self.pass_through("items", items)
            }
            _ => self.arguments(&call.args),
        }
    }

    fn arguments(&mut self, arguments: &[CallArg<'_>]) {
        for argument in arguments {
            use CallArg::{Kwarg, KwargSplat, Pos, PosSplat};
            let (Pos(value) | Kwarg(_, value) | PosSplat(value) | KwargSplat(value)) = argument;
            self.expression(value);
        }
    }

    /// Turns `a` into `((a)|__rule_operand)`.
    fn pass_through(&mut self, rule: &str, value: &Expr<'_>) {
        self.insert(self.start(value), "((");
        self.expression(value);
        self.blame(value, end(value)..end(value), format!(")|{PREFIX}{rule}_operand)"));
    }

    /// Turns `left` and the operator after it into `(left)|__call`.
    fn open_filter(&mut self, whole: &Expr<'_>, left: &Expr<'_>, operator_bytes: usize, call: &str) {
        self.insert(self.start(left), "(");
        self.expression(left);
        let at = self.operator_after(left);
        self.blame(whole, at..at + operator_bytes, format!(")|{PREFIX}{call}"));
    }

    /// Prefixes the name of a filter or a test, with which its `span` begins.
    fn rename(&mut self, whole: &Expr<'_>, span: Span) {
        let at = span.start_offset as usize;
        self.blame(whole, at..at, PREFIX.into());
    }

    fn insert(&mut self, at: usize, text: &str) {
        self.edits.push(Edit { replaced: at..at, text: text.into(), blamed: None });
    }

    fn blame(&mut self, expression: &Expr<'_>, replaced: Range<usize>, text: String) {
        self.edits.push(Edit { replaced, text, blamed: Some(self.start(expression)..end(expression)) });
    }

    fn operator_after(&self, left: &Expr<'_>) -> usize {
        let rest =
            self.text[end(left)..].trim_start_matches(|next: char| next == ')' || next.is_whitespace());
        self.text.len() - rest.len()
    }

    /// Returns the offset of the first token that is no opening parenthesis. One more can be inserted there just as well.
    ///
    /// The parser's spans end in the right place, but many begin elsewhere.
    fn start(&self, expression: &Expr<'_>) -> usize {
        let first = match expression {
            Expr::GetAttr(lookup) => Some(&lookup.expr),
            Expr::GetItem(lookup) => Some(&lookup.expr),
            Expr::Slice(slice) => Some(&slice.expr),
            Expr::Call(call) => Some(&call.expr),
            Expr::BinOp(operation) => Some(&operation.left),
            Expr::Compare(chain) => Some(&chain.expr),
            Expr::IfExpr(choice) => Some(&choice.true_expr),
            Expr::Filter(filter) => filter.expr.as_ref(),
            Expr::Test(test) => Some(&test.expr),
            Expr::UnaryOp(operation) => Some(&operation.expr).filter(|_| self.is_infix_not(expression)),
            Expr::Var(_) | Expr::Const(_) | Expr::List(_) | Expr::Tuple(_) | Expr::Map(_) => None,
        };
        first.map_or(expression.span().start_offset as usize, |first| self.start(first))
    }

    /// Returns whether an expression is the negation in `a not in b` or in `a is not b`.
    fn is_infix_not(&self, expression: &Expr<'_>) -> bool {
        let Expr::UnaryOp(negation) = expression else { return false };
        match &negation.expr {
            Expr::Test(test) => test.span() == negation.span(),
            Expr::BinOp(inner) => self.text[self.operator_after(&inner.left)..].starts_with("not"),
            _ => false,
        }
    }
}
