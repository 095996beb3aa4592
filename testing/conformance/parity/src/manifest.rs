//! The manifest `api.toml`: every operation, type and error of the SDKs, with its name in each language.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Deserialize;

use crate::surface::Surface;

/// A language with an SDK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    Rust,
    Python,
    Node,
    Kotlin,
    Java,
    Ruby,
}

impl Language {
    pub const ALL: [Self; 6] = [Self::Rust, Self::Python, Self::Node, Self::Kotlin, Self::Java, Self::Ruby];

    pub fn name(self) -> &'static str {
        match self {
            Self::Rust => "rust",
            Self::Python => "python",
            Self::Node => "node",
            Self::Kotlin => "kotlin",
            Self::Java => "java",
            Self::Ruby => "ruby",
        }
    }

    /// Returns the keys of the manifest that apply to this language, the most specific one first.
    fn keys(self) -> Vec<&'static str> {
        match self {
            Self::Kotlin | Self::Java => vec![self.name(), "jvm", "ffi"],
            Self::Ruby => vec![self.name(), "ffi"],
            _ => vec![self.name()],
        }
    }

    /// Converts a name such as `max_create_revision` to the language's spelling.
    fn spell(self, name: &str) -> String {
        if !matches!(self, Self::Node | Self::Kotlin | Self::Java) {
            return name.to_owned();
        }
        let mut words = name.split('_');
        let first = words.next().unwrap_or_default().to_owned();
        words.fold(first, |name, word| {
            let mut letters = word.chars();
            let capital: String = letters.next().into_iter().flat_map(char::to_uppercase).collect();
            name + &capital + letters.as_str()
        })
    }
}

/// Name of an item in a language, or the reason why it is absent.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub enum Symbol {
    Name(String),
    Names(Vec<String>),
    Absent {
        /// The reason.
        absent: String,
    },
}

/// Names by language, where they differ from the default.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Names(BTreeMap<String, Symbol>);

impl Names {
    fn of(&self, language: Language) -> Option<&Symbol> {
        language.keys().into_iter().find_map(|key| self.0.get(key))
    }
}

/// An argument of an operation.
#[derive(Clone, Debug, Deserialize)]
pub struct Arg {
    pub name: String,
    /// `key`, `bytes`, `text`, `integer`, `seconds`, `flag`, or a type of the manifest.
    pub r#type: String,
    /// `None` if the argument is required.
    pub default: Option<String>,
    #[serde(flatten)]
    names: Names,
}

/// A public operation.
#[derive(Clone, Debug, Deserialize)]
pub struct Operation {
    pub id: String,
    /// Type that has this method.
    pub on: String,
    pub about: String,
    #[serde(default)]
    pub args: Vec<Arg>,
    pub result: Option<String>,
    /// Codes of its errors, besides those that every call can return.
    #[serde(default)]
    pub errors: Vec<String>,
    pub since: String,
    #[serde(flatten)]
    names: Names,
}

/// A public type.
#[derive(Clone, Debug, Deserialize)]
pub struct Type {
    pub id: String,
    #[serde(default)]
    pub fields: Vec<String>,
    /// Values of an enumeration, in lower case with underscores.
    #[serde(default)]
    pub values: Vec<String>,
    #[serde(flatten)]
    names: Names,
}

/// A kind of error.
#[derive(Clone, Debug, Deserialize)]
pub struct ErrorKind {
    pub code: String,
    pub retryable: bool,
    pub maybe_applied: bool,
    pub about: String,
    #[serde(flatten)]
    names: Names,
}

/// Public names that are exempt from a rule, with the reason.
#[derive(Clone, Debug, Deserialize)]
pub struct Exception {
    pub names: Vec<String>,
    pub why: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    pub format: u32,
    #[serde(rename = "error")]
    pub errors: Vec<ErrorKind>,
    #[serde(rename = "type")]
    pub types: Vec<Type>,
    #[serde(rename = "operation")]
    pub operations: Vec<Operation>,
    /// Public names that belong to no operation, by language.
    #[serde(default, rename = "extra")]
    pub extras: BTreeMap<String, Vec<Exception>>,
    /// Names that several operations share, by language.
    #[serde(default)]
    pub shared: BTreeMap<String, Vec<Exception>>,
}

fn upper_camel(name: &str) -> String {
    let word = |word: &str| {
        let mut letters = word.chars();
        let capital: String = letters.next().into_iter().flat_map(char::to_uppercase).collect();
        capital + letters.as_str()
    };
    name.to_lowercase().split('_').map(word).collect()
}

impl Manifest {
    pub fn load(path: &Path) -> Result<Self, String> {
        let text =
            std::fs::read_to_string(path).map_err(|error| format!("{error} file={}", path.display()))?;
        let manifest: Self =
            toml::from_str(&text).map_err(|error| format!("{error} file={}", path.display()))?;
        let mistakes = manifest.mistakes();
        if mistakes.is_empty() { Ok(manifest) } else { Err(mistakes.join("\n")) }
    }

    fn mistakes(&self) -> Vec<String> {
        let mut found = Vec::new();
        if self.format != 1 {
            found.push(format!("unsupported manifest format, expected 1 format={}", self.format));
        }
        let codes: BTreeSet<_> = self.errors.iter().map(|error| error.code.as_str()).collect();
        let types: BTreeSet<_> = self.types.iter().map(|one| one.id.as_str()).collect();
        let mut ids = BTreeSet::new();
        for operation in &self.operations {
            if !ids.insert(&operation.id) {
                found.push(format!("duplicate operation id={}", operation.id));
            }
            if !types.contains(operation.on.as_str()) {
                found.push(format!("unknown type of an operation id={} on={}", operation.id, operation.on));
            }
            if !operation.since.split('.').all(|part| part.parse::<u32>().is_ok()) {
                found.push(format!("since is not a version id={} since={}", operation.id, operation.since));
            }
            for code in operation.errors.iter().filter(|code| !codes.contains(code.as_str())) {
                found.push(format!("unknown error code id={} code={code}", operation.id));
            }
        }
        let exceptions = self.extras.values().chain(self.shared.values()).flatten();
        for exception in exceptions.filter(|exception| exception.why.trim().is_empty()) {
            found.push(format!("exception without a reason names={:?}", exception.names));
        }
        found.extend(Language::ALL.into_iter().flat_map(|language| self.coarse(language)));
        found
    }

    /// Checks the manifest's `shared` list. A name must be on the list if and only if several operations use it.
    /// Sharing must be declared because it can hide a regression: if one of the operations is removed, the name still
    /// exists.
    fn coarse(&self, language: Language) -> Vec<String> {
        let mut operations = BTreeMap::<String, Vec<&str>>::new();
        for operation in &self.operations {
            for name in self.symbol(operation, language).unwrap_or_default() {
                operations.entry(name).or_default().push(&operation.id);
            }
        }
        operations.retain(|_, ids| ids.len() > 1);
        let shared = self.shared.get(language.name()).into_iter().flatten();
        let mut found = Vec::new();
        for name in shared.flat_map(|exception| &exception.names) {
            if operations.remove(name).is_none() {
                found.push(format!(
                    "{}: listed as shared, but not used by several operations: {name}",
                    language.name()
                ));
            }
        }
        found.extend(operations.into_iter().map(|(name, ids)| {
            format!("{}: one name for several operations: {name} ids={}", language.name(), ids.join(","))
        }));
        found
    }

    /// Returns the names of an operation in a language, or `Err` with the reason why that language lacks it.
    pub fn symbol(&self, operation: &Operation, language: Language) -> Result<Vec<String>, String> {
        match operation.names.of(language) {
            Some(Symbol::Name(name)) => Ok(vec![language.spell(name)]),
            Some(Symbol::Names(names)) => Ok(names.iter().map(|name| language.spell(name)).collect()),
            Some(Symbol::Absent { absent }) => Err(absent.clone()),
            None => {
                let last = operation.id.rsplit('.').next().unwrap_or_default();
                Ok(vec![format!("{}.{}", self.type_name(&operation.on, language), language.spell(last))])
            }
        }
    }

    fn type_name(&self, id: &str, language: Language) -> String {
        let found = self.types.iter().find(|one| one.id == id);
        match found.and_then(|one| one.names.of(language)) {
            Some(Symbol::Name(name)) => name.clone(),
            _ => id.to_owned(),
        }
    }

    /// Returns all differences between an SDK's public API and the manifest: missing names and unknown names.
    pub fn compare(&self, language: Language, surface: &Surface) -> Vec<String> {
        let mut wrong = Vec::new();
        let known = std::cell::RefCell::new(BTreeSet::new());
        let need = |what: String, name: String, wrong: &mut Vec<String>| {
            if !surface.has(&name) {
                wrong.push(format!("{what} is missing: {name}"));
            }
            known.borrow_mut().insert(name);
        };
        for error in &self.errors {
            let name = match (error.names.of(language), language) {
                (Some(Symbol::Absent { .. }), _) => continue,
                (Some(Symbol::Name(name)), _) => name.clone(),
                (_, Language::Rust) => format!("ErrorKind.{}", upper_camel(&error.code)),
                (_, Language::Python | Language::Ruby) => upper_camel(&error.code),
                (_, Language::Kotlin | Language::Java) => {
                    format!("FolkmootException.{}", upper_camel(&error.code))
                }
                (_, Language::Node) => format!("{}Error", upper_camel(&error.code)),
            };
            let inside = surface.names.keys().filter(|one| one.starts_with(&format!("{name}.")));
            if language != Language::Rust {
                // Members that the error classes inherit from their common parent.
                known.borrow_mut().extend(inside.cloned());
            }
            need(format!("error {}", error.code), name, &mut wrong);
        }
        for one in &self.types {
            if matches!(one.names.of(language), Some(Symbol::Absent { .. })) {
                continue;
            }
            let name = self.type_name(&one.id, language);
            need(format!("type {}", one.id), name.clone(), &mut wrong);
            for field in &one.fields {
                need(format!("field of {}", one.id), format!("{name}.{}", language.spell(field)), &mut wrong);
            }
            for value in &one.values {
                let value = match language {
                    Language::Rust => upper_camel(value),
                    // On the JVM, an enum variant with fields is a record that implements a sealed interface.
                    Language::Kotlin | Language::Java
                        if surface.has(&format!("{name}.{}", upper_camel(value))) =>
                    {
                        upper_camel(value)
                    }
                    Language::Python | Language::Kotlin | Language::Java => value.to_uppercase(),
                    // Node uses string literals and Ruby uses symbols, so there are no member names to check.
                    Language::Node | Language::Ruby => continue,
                };
                // Likewise, a Python type without constants is a union of literals, not an enum.
                let prefix = format!("{name}.");
                let is_constant = |one: &String| {
                    let member = one.strip_prefix(&prefix);
                    member.is_some_and(|member| member.chars().all(|letter| !letter.is_lowercase()))
                };
                let is_union = language == Language::Python && !surface.names.keys().any(is_constant);
                if is_union {
                    continue;
                }
                need(format!("value of {}", one.id), format!("{name}.{value}"), &mut wrong);
            }
        }
        for operation in &self.operations {
            let Ok(symbols) = self.symbol(operation, language) else { continue };
            for symbol in &symbols {
                need(format!("operation {}", operation.id), symbol.clone(), &mut wrong);
            }
            for arg in &operation.args {
                let what = format!("argument {} of {}", arg.name, operation.id);
                match (arg.names.of(language), language) {
                    (Some(Symbol::Absent { .. }), _) | (None, Language::Rust) => {}
                    (Some(Symbol::Name(name)), Language::Rust) => need(what, name.clone(), &mut wrong),
                    (Some(Symbol::Names(names)), Language::Rust) => {
                        names.iter().for_each(|name| need(what.clone(), name.clone(), &mut wrong));
                    }
                    (given, _) => {
                        let names = match given {
                            Some(Symbol::Name(name)) => vec![language.spell(name)],
                            Some(Symbol::Names(names)) => names.clone(),
                            _ => vec![language.spell(&arg.name)],
                        };
                        for name in names {
                            let of = symbols.iter().filter_map(|symbol| surface.names.get(symbol));
                            let parameters: BTreeSet<_> = of.flatten().collect();
                            // In Node and on the JVM, options are members of a separate type.
                            let fields = parameters.iter().map(|one| format!("{one}.{name}"));
                            let options: Vec<_> = fields.filter(|field| surface.has(field)).collect();
                            let is_there = parameters.contains(&name) || !options.is_empty();
                            known.borrow_mut().extend(options);
                            if !is_there {
                                wrong.push(format!("{what} is missing: {name}"));
                            }
                        }
                    }
                }
            }
        }
        let extras = language.keys().into_iter().filter_map(|key| self.extras.get(key)).flatten();
        for name in extras.flat_map(|extra| &extra.names) {
            match name.strip_suffix(".*") {
                Some(of) => {
                    let inside = |one: &&String| one.as_str() == of || one.starts_with(&format!("{of}."));
                    known.borrow_mut().extend(surface.names.keys().filter(inside).cloned());
                }
                None => need("extra name of the manifest".into(), name.clone(), &mut wrong),
            }
        }
        let unknown = surface.names.keys().filter(|name| !known.borrow().contains(*name));
        wrong.extend(unknown.map(|name| format!("not in the manifest: {name}")));
        wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manifest_has_no_mistakes() {
        let folder = std::env::var("CARGO_MANIFEST_DIR").unwrap();
        Manifest::load(&Path::new(&folder).join("../api.toml")).unwrap();
    }
}
