//! Renders templates. Their sources are not declared: a pass notes those that it lacks, and is repeated with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Rest, Serde, ValueKind, ValueOrKwargs};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior, Value, filters};
use parking_lot::Mutex;

use super::sources::{Kind, Source, Sources};
use crate::failure::{Failure, Result};

/// Most instructions in one pass over a template.
const FUEL: u64 = 20_000_000;
const SOURCES_MAX: usize = 10_000;

/// The sources that the templates have requested, with their values once these are read.
#[derive(Clone, Default)]
struct Requests(Arc<Mutex<BTreeMap<Source, Option<Value>>>>);

impl Requests {
    fn get(&self, kind: Kind, name: String) -> std::result::Result<Value, Error> {
        match self.0.lock().entry((kind, name)).or_default() {
            Some(value) => Ok(value.clone()),
            // One pass then finds all services of a loop.
            None if kind == Kind::Service => Ok(Vec::<Value>::new().into()),
            None => Err(ErrorKind::UndefinedError.into()),
        }
    }

    fn missing(&self) -> Result<Vec<Source>> {
        let all = self.0.lock();
        if all.len() > SOURCES_MAX {
            return Err(Failure::new(format!(
                "templates need more than {SOURCES_MAX} watches, use keys(PREFIX)"
            )));
        }
        Ok(all.iter().filter(|(_, value)| value.is_none()).map(|(source, _)| source.clone()).collect())
    }
}

pub struct Templates {
    environment: Environment<'static>,
    names: Vec<String>,
    requests: Requests,
}

impl Templates {
    /// Reads and parses the files. `namespace` is the default for services.
    pub fn load(names: Vec<String>, namespace: &str) -> Result<Self> {
        let (mut environment, requests) = (Environment::new(), Requests::default());
        environment.set_syntax(SyntaxConfig::builder().keep_trailing_newline(true).build().map_err(failure)?);
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        environment.set_fuel(Some(FUEL));
        // Jinja would print Python's `True`.
        environment.set_formatter(|out, state, value| match value.kind() {
            ValueKind::Bool => Ok(write!(out, "{}", value.is_true())?),
            _ => check_parts(value).and_then(|()| minijinja::escape_formatter(out, state, value)),
        });
        // These filters would turn an undefined value into text, even in the strict mode.
        for (name, filter) in [
            ("tojson", Value::from_function(filters::tojson)),
            ("join", Value::from_function(filters::join)),
            ("string", Value::from_function(filters::string)),
        ] {
            environment.add_filter(name, move |state: &mut State, arguments: Rest<ValueOrKwargs>| {
                let arguments = arguments.into_values();
                arguments.iter().try_for_each(check_defined)?;
                filter.call(state, &arguments)
            });
        }
        for (function, kind) in [("config", Kind::Config), ("key", Kind::Key), ("keys", Kind::Keys)] {
            let requests = requests.clone();
            environment.add_function(function, move |name: &str| requests.get(kind, name.to_owned()));
        }
        let (shared, default) = (requests.clone(), namespace.to_owned());
        let registry = move |kind, namespace: Option<&str>, rest: &str| {
            shared.get(kind, format!("services/{}/{rest}", namespace.unwrap_or(&default)))
        };
        let services = registry.clone();
        environment
            .add_function("services", move |namespace: Option<&str>| services(Kind::Services, namespace, ""));
        environment.add_function("service", move |name: &str, namespace: Option<&str>| {
            registry(Kind::Service, namespace, &format!("{name}/"))
        });
        for name in &names {
            let text = std::fs::read_to_string(name)
                .map_err(|error| Failure::new(format!("{error}; template={name}")))?;
            environment.add_template_owned(name.clone(), text).map_err(failure)?;
        }
        Ok(Self { environment, names, requests })
    }

    /// Returns the text of each template.
    pub async fn render(&self, sources: &mut Sources<'_>) -> Result<Vec<String>> {
        self.requests.0.lock().clear();
        sources.refresh();
        loop {
            let texts: Vec<_> =
                self.names.iter().map(|name| self.environment.get_template(name)?.render(())).collect();
            let missing = self.requests.missing()?;
            if missing.is_empty() {
                let texts = texts.into_iter().map(|text| text.map_err(failure)).collect::<Result<_>>()?;
                sources.retain(|source| self.requests.0.lock().contains_key(source));
                return Ok(texts);
            }
            for source in missing {
                let value = sources.value(&source).await?;
                let value = if value.is_null() { Value::UNDEFINED } else { Serde(value).into() };
                self.requests.0.lock().insert(source, Some(value));
            }
        }
    }
}

fn check_defined(value: &Value) -> std::result::Result<(), Error> {
    if value.is_undefined() { Err(ErrorKind::UndefinedError.into()) } else { check_parts(value) }
}

fn check_parts(value: &Value) -> std::result::Result<(), Error> {
    match value.kind() {
        ValueKind::Map => value.try_iter()?.try_for_each(|key| check_defined(&value.get_item(&key)?)),
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.try_for_each(|item| check_defined(&item)),
        _ => Ok(()),
    }
}

fn failure(error: Error) -> Failure {
    // The details of other errors may quote a secret.
    let is_about_text = matches!(error.kind(), ErrorKind::SyntaxError | ErrorKind::UnknownFunction);
    let detail =
        error.detail().filter(|_| is_about_text).map(|detail| format!(": {detail}")).unwrap_or_default();
    let (name, line) = (error.name().unwrap_or_default(), error.line().unwrap_or(0));
    Failure::new(format!("template failed: {}{detail}; template={name} line={line}", error.kind()))
}
