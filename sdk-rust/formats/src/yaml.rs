//! Reads YAML from the events of its parser, because only those have the written text and the quotes of a value.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{Event, Options, Parser, ScalarStyle, StrInput, Tag};

use crate::limits::{TREE_BYTES_MAX, YAML_NODES_MAX, check_document_count};
use crate::reading::{Content, Reading};
use crate::values::{self, Slot};
use crate::{pointers, profiles, scalars};

/// Most levels of a document, with its aliases expanded.
const LEVELS_MAX: usize = 64;
/// The parser's anchor for a node that has none.
const NO_ANCHOR: usize = 0;

type Entries = Vec<(Scalar, Rc<Node>)>;

enum Node {
    Scalar(Scalar),
    Sequence(Vec<Rc<Node>>),
    Mapping(Entries),
}

#[derive(Clone)]
struct Scalar {
    text: String,
    /// Whether the text selects the type, because it has neither quotes nor the tag `!!str`.
    is_plain: bool,
}

impl Scalar {
    fn is_merge_key(&self) -> bool {
        self.is_plain && self.text == "<<"
    }

    /// Returns the name of this key. For Spring, an unquoted number or boolean is its converted value in brackets.
    fn as_key(&self, reading: Reading) -> String {
        if self.is_plain
            && reading == Reading::Spring
            && let Some(typed) = scalars::yaml_1_1(&self.text)
            && !typed.is_empty()
        {
            return format!("[{typed}]");
        }
        self.text.clone()
    }
}

impl Node {
    fn is_null(&self) -> bool {
        matches!(self, Self::Scalar(_)) && self.read(Reading::Default).is_ok_and(|value| value.is_null())
    }

    fn read(&self, reading: Reading) -> Result<Value, String> {
        match self {
            Self::Scalar(Scalar { text, is_plain: true }) => Ok(scalars::yaml(text, reading)?),
            Self::Scalar(Scalar { text, .. }) => Ok(text.as_str().into()),
            Self::Sequence(nodes) => nodes.iter().map(|node| node.read(reading)).collect(),
            Self::Mapping(_) => self.read_entries(reading, |_| true),
        }
    }

    /// Converts the entries of a mapping whose keys are wanted. Returns an empty object for any other node.
    fn read_entries(&self, reading: Reading, is_wanted: fn(&str) -> bool) -> Result<Value, String> {
        let mut map = Map::new();
        let Self::Mapping(entries) = self else { return Ok(map.into()) };

        for (key, node) in entries.iter().filter(|(key, _)| is_wanted(&key.text)) {
            if map.insert(key.as_key(reading), node.read(reading)?).is_some() {
                return Err("two keys are the same number or boolean for Spring, put them in quotes".into());
            }
        }
        Ok(map.into())
    }
}

fn parser(text: &str) -> Parser<'_, StrInput<'_>> {
    let mut options = Options::default();
    options.emit_comments = false;
    options.block_scalar_eof_without_line_feed = true;
    Parser::new_from_str_with_options(text, options)
}

/// The role of the next node within a sequence or a mapping.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Element,
    Key,
    Value,
}

/// Returns the single values of a valid text, without its keys.
pub fn slots(text: &str) -> Option<Vec<Slot>> {
    let mut parser = parser(text);
    let mut slots = Vec::new();
    let mut role = Role::Element;
    let mut outer_roles = Vec::new();
    let mut previous = 0..0;
    while let Some(event) = parser.next_event() {
        let (event, span) = event.ok()?;
        let next_role = match role {
            Role::Element => Role::Element,
            Role::Key => Role::Value,
            Role::Value => Role::Key,
        };

        match event {
            Event::StreamEnd => break,
            Event::SequenceEnd | Event::MappingEnd => role = outer_roles.pop()?,
            Event::SequenceStart(..) => {
                outer_roles.push(next_role);
                role = Role::Element;
            }
            Event::MappingStart(..) => {
                outer_roles.push(next_role);
                role = Role::Key;
            }
            Event::Alias(_) => role = next_role,
            Event::Scalar(content, style, _, tag) => {
                let mut span = span.byte_range()?;
                if matches!(style, ScalarStyle::Literal | ScalarStyle::Folded) {
                    span = whole_block(text, previous.end, span.end)?;
                }
                // The parser reports an omitted value as a `~` that the text lacks. It belongs after the colon.
                if style == ScalarStyle::Plain && content == "~" && text.get(span.clone()) != Some("~") {
                    let after_colon = text.get(previous.end..)?.trim_start().strip_prefix(':');
                    let Some(after_colon) = after_colon.filter(|_| role == Role::Value) else {
                        role = next_role;
                        continue;
                    };
                    let offset = text.len() - after_colon.len();
                    span = offset..offset;
                }
                let entry_start = if role == Role::Value { previous.start } else { span.start };
                previous = span.clone();

                let Scalar { text, is_plain } = scalar(content.into_owned(), style, tag.as_deref()).ok()?;
                if role != Role::Key {
                    let is_literal = is_plain && has_type(&text);
                    slots.push(Slot { entry_start, span, value: values::Scalar { text, is_literal } });
                }
                role = next_role;
            }
            _ => {}
        }
    }
    Some(slots)
}

/// Returns whether any reader takes an unquoted value for something else than a text.
fn has_type(text: &str) -> bool {
    scalars::yaml_1_1(text).is_some() || !scalars::yaml_1_2(text).is_ok_and(|value| value.is_string())
}

/// Returns the span of the first block scalar after `from`, from its `|` or `>` to its last character. The parser's span
/// lacks that header, and includes the indentation of the next line.
fn whole_block(text: &str, from: usize, end: usize) -> Option<std::ops::Range<usize>> {
    let mut is_comment = false;
    let header = text.get(from..end)?.find(|next| {
        is_comment = next == '#' || (is_comment && next != '\n' && next != '\r');
        !is_comment && matches!(next, '|' | '>')
    })?;
    Some(from + header..text[..end].trim_ascii_end().len())
}

/// Returns the documents that have content.
pub(crate) fn parse(text: &str, reading: Reading) -> Result<Vec<Content>, String> {
    let mut loader = Loader::new(text);

    let mut documents = Vec::new();
    while let Some(root) = loader.node(0).map_err(|why| format!("{why} line={}", loader.line))? {
        if matches!(&*root, Node::Scalar(_)) && root.read(Reading::Default)?.is_null() {
            continue;
        }

        let value = root.read(reading)?;
        let settings = root.read_entries(Reading::Spring, profiles::may_be_setting)?;
        documents.push(Content { value, settings });
        check_document_count(documents.len())?;
    }
    Ok(documents)
}

/// Returns the first written text that `is_wanted`, as a JSON pointer below `root`.
///
/// This includes texts that no reader receives as a value: an overridden value of a merge, and the unquoted
/// `&text` and `{text}`, which YAML takes for an anchor and a key. These two are passed as their punctuation.
pub fn find_written(text: &str, root: &str, mut is_wanted: impl FnMut(&str, &str) -> bool) -> Option<String> {
    let mut loader = Loader { keeps_written: true, ..Loader::new(text) };
    std::iter::from_fn(|| loader.node(0).ok()?).find_map(|node| find_in(&node, root, &mut is_wanted))
}

fn find_in(node: &Node, at: &str, is_wanted: &mut impl FnMut(&str, &str) -> bool) -> Option<String> {
    match node {
        Node::Scalar(scalar) => (!node.is_null() && is_wanted(at, &scalar.text)).then(|| at.to_owned()),
        Node::Sequence(nodes) => nodes
            .iter()
            .enumerate()
            .find_map(|(index, node)| find_in(node, &format!("{at}/{index}"), is_wanted)),
        Node::Mapping(entries) if entries.iter().all(|(_, node)| node.is_null()) => {
            (!entries.is_empty() && is_wanted(at, "{}")).then(|| at.to_owned())
        }
        Node::Mapping(entries) => entries.iter().find_map(|(key, node)| {
            if key.is_merge_key() {
                return merge_sources(node).iter().find_map(|source| find_in(source, at, is_wanted));
            }
            find_in(node, &pointers::join(at, &key.text), is_wanted)
        }),
    }
}

struct Loader<'a> {
    /// Whether merge keys stay as they are, and an anchor without a value is a text.
    keeps_written: bool,
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Rc<Node>>,
    /// Number and size of the nodes so far. The content of an anchor counts again for each alias.
    nodes: usize,
    bytes: usize,
    line: usize,
}

impl<'a> Loader<'a> {
    fn new(text: &'a str) -> Self {
        Self {
            keeps_written: false,
            parser: parser(text),
            anchors: HashMap::new(),
            nodes: 0,
            bytes: 0,
            line: 1,
        }
    }

    /// Returns the parser's next event, and records its line for errors.
    fn event(&mut self) -> Result<Event<'a>, String> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                Ok(event)
            }
            Some(Err(error)) => {
                self.line = error.marker().line();
                let advice = "check the indentation, and put values with special characters in quotes";
                Err(format!("{}; {advice} column={}", error.info(), error.marker().col() + 1))
            }
            None => Ok(Event::StreamEnd),
        }
    }

    /// Returns the next node, or `None` at the end of a sequence, a mapping or the text.
    fn node(&mut self, level: usize) -> Result<Option<Rc<Node>>, String> {
        let (node, anchor) = loop {
            match self.event()? {
                Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => return Ok(None),
                Event::Alias(anchor) => {
                    let node =
                        self.anchors.get(&anchor).cloned().ok_or("alias lies within its own anchor")?;
                    self.count_again(&node, level)?;
                    return Ok(Some(node));
                }
                Event::Scalar(text, style, anchor, tag) => {
                    self.count(&text, level)?;
                    break (Node::Scalar(scalar(text.into_owned(), style, tag.as_deref())?), anchor);
                }
                Event::SequenceStart(_, anchor, tag) => {
                    check_tag(tag.as_deref(), "seq")?;
                    break (self.sequence(level)?, anchor);
                }
                Event::MappingStart(_, anchor, tag) => {
                    check_tag(tag.as_deref(), "map")?;
                    break (self.mapping(level)?, anchor);
                }
                _ => {}
            }
        };

        let node = Rc::new(node);
        if anchor != NO_ANCHOR {
            self.anchors.insert(anchor, node.clone());
            if self.keeps_written && node.is_null() {
                return Ok(Some(Rc::new(Node::Scalar(Scalar { text: "&".into(), is_plain: false }))));
            }
        }
        Ok(Some(node))
    }

    /// Like [`node`](Self::node), for a place where an invalid number is an error. A key is only a name.
    fn value(&mut self, level: usize) -> Result<Option<Rc<Node>>, String> {
        let node = self.node(level)?;
        if let Some(Node::Scalar(Scalar { text, is_plain: true })) = node.as_deref() {
            scalars::yaml_1_2(text)?;
        }
        Ok(node)
    }

    fn sequence(&mut self, level: usize) -> Result<Node, String> {
        self.count("", level)?;
        let mut nodes = Vec::new();
        while let Some(node) = self.value(level + 1)? {
            nodes.push(node);
        }
        Ok(Node::Sequence(nodes))
    }

    /// Parses the entries of a mapping at the depth `level`, up to its end, and resolves its merge keys (`<<`).
    fn mapping(&mut self, level: usize) -> Result<Node, String> {
        // The mapping itself counts towards the limits, as a node without text.
        self.count("", level)?;
        let mut entries = Vec::new();
        let mut names = HashSet::new();
        while let Some(key) = self.node(level + 1)? {
            let Node::Scalar(key) = &*key else {
                return Err("key is a list or a mapping; put a text that begins with [ or { in quotes".into());
            };
            if !key.is_merge_key() && !names.insert(key.text.clone()) {
                return Err("duplicate key, remove one of the two".into());
            }
            let value = self.value(level + 1)?.ok_or("key has no value")?;
            entries.push((key.clone(), value));
        }
        Ok(Node::Mapping(if self.keeps_written { entries } else { merge(entries)? }))
    }

    /// Counts one node with this text. Fails if the document becomes too large or too deep.
    fn count(&mut self, text: &str, level: usize) -> Result<(), String> {
        self.nodes += 1;
        self.bytes += text.len();
        if self.nodes > YAML_NODES_MAX || self.bytes > TREE_BYTES_MAX || level > LEVELS_MAX {
            return Err("document is too large or too deep with its aliases expanded, split it".into());
        }
        Ok(())
    }

    /// Counts the node of an alias, and all nodes within it, towards the limits of the document: each use of an alias
    /// expands to a copy. A list or a mapping itself counts as a node without text.
    fn count_again(&mut self, node: &Node, level: usize) -> Result<(), String> {
        match node {
            Node::Scalar(scalar) => return self.count(&scalar.text, level),
            Node::Sequence(nodes) => nodes.iter().try_for_each(|node| self.count_again(node, level + 1))?,
            Node::Mapping(entries) => {
                for (key, node) in entries {
                    self.count(&key.text, level + 1)?;
                    self.count_again(node, level + 1)?;
                }
            }
        }
        self.count("", level)
    }
}

/// Returns the mappings that the value of a key `<<` names.
fn merge_sources(node: &Rc<Node>) -> &[Rc<Node>] {
    match &**node {
        Node::Sequence(sources) => sources,
        _ => std::slice::from_ref(node),
    }
}

/// Expands the key `<<`. A mapping's own values take precedence, and then those of earlier sources. A key keeps the
/// position at which it first occurs.
fn merge(entries: Entries) -> Result<Entries, String> {
    let mut merged = Entries::new();
    let mut positions = HashMap::new();
    let mut add = |key: &Scalar, node: &Rc<Node>, is_own: bool| {
        let position = *positions.entry(key.text.clone()).or_insert(merged.len());
        if position == merged.len() {
            merged.push((key.clone(), node.clone()));
        } else if is_own {
            merged[position].1 = node.clone();
        }
    };

    for (key, node) in &entries {
        if !key.is_merge_key() {
            add(key, node, true);
            continue;
        }

        for source in merge_sources(node) {
            let Node::Mapping(inherited) = &**source else {
                return Err("key << needs a mapping or a list of mappings".into());
            };
            for (key, node) in inherited {
                add(key, node, false);
            }
        }
    }
    Ok(merged)
}

/// Builds a scalar. The tag `!!str` makes it a text. Any other tag must be the one that its text implies.
fn scalar(text: String, style: ScalarStyle, tag: Option<&Tag>) -> Result<Scalar, String> {
    let Some(tag) = tag else { return Ok(Scalar { text, is_plain: style == ScalarStyle::Plain }) };
    if tag.is_yaml_core_schema_tag("str") {
        return Ok(Scalar { text, is_plain: false });
    }

    let implied = match scalars::yaml_1_2(&text) {
        Ok(Value::Null) => "null",
        Ok(Value::Bool(_)) => "bool",
        Ok(Value::Number(number)) if number.is_f64() => "float",
        Ok(Value::Number(_)) => "int",
        _ => "str",
    };
    check_tag(Some(tag), implied)?;
    Ok(Scalar { text, is_plain: true })
}

/// Accepts only the tag that the node would have anyway.
fn check_tag(tag: Option<&Tag>, implied: &str) -> Result<(), String> {
    let Some(tag) = tag else { return Ok(()) };
    if tag.is_yaml_core_schema_tag(implied) {
        return Ok(());
    }

    // An unquoted password that begins with `!` is a tag, too, so the error names only well-known tags.
    let common = ["!include", "!import", "!env", "!ref", "!secret", "!vault"];
    let is_common = common.contains(&&*tag.to_string().to_lowercase());
    let name = if is_common { format!(" tag={tag}") } else { String::new() };
    Err(format!("YAML tag is not supported, remove it or quote the value{name}"))
}
