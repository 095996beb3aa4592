//! Renders templates. Their sources are not declared: a pass notes those that it lacks, and is repeated with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};
use parking_lot::Mutex;

use super::errors::{failure, refusal};
use super::includes::{Includes, TEMPLATE_BYTES_MAX};
use super::namespace::Listing;
use super::rewrite::Originals;
use super::sources::{Kind, Source, Sources, services_in};
use super::{filters, limit, operators, predicates, values};
use crate::child::CredentialArgs;
use crate::failure::{Failure, Result};

const SOURCES_MAX: usize = 10_000;
/// Most names of missing values in an error.
const ABSENT_MAX: usize = 5;

/// A registry namespace that is followed as a whole, so that its services need no sources of their own.
struct Listed {
    listing: Arc<Listing>,
    is_used: bool,
}

#[derive(Clone, Default)]
struct Requests {
    /// The sources that the templates have requested, with their values once these are read.
    sources: Arc<Mutex<BTreeMap<Source, Option<Value>>>>,
    /// By the name of the namespace.
    listed: Arc<Mutex<BTreeMap<String, Listed>>>,
    /// The last names for which the current template received an undefined value.
    absent: Arc<Mutex<Vec<String>>>,
}

impl Requests {
    /// Adds the functions with which templates read the store and the environment.
    fn install(&self, environment: &mut Environment<'static>, namespace: &str, credentials: CredentialArgs) {
        let requests = self.clone();
        let withheld = credentials.withheld();
        environment.add_function("env", move |name: &str| requests.variable(name, &withheld));

        for (function, kind) in [("config", Kind::Config), ("key", Kind::Key), ("keys", Kind::Keys)] {
            let requests = self.clone();
            environment
                .add_function(function, move |name: &Value| requests.get(kind, values::to_text(name)?));
        }

        let requests = self.clone();
        let default = namespace.to_owned();
        environment.add_function("services", move |namespace: Option<&str>| {
            requests.services(namespace.unwrap_or(&default))
        });

        let requests = self.clone();
        let default = namespace.to_owned();
        environment.add_function("service", move |name: &Value, namespace: Option<&str>| {
            requests.service(namespace.unwrap_or(&default), &values::to_text(name)?)
        });
    }

    /// The function `services`.
    fn services(&self, namespace: &str) -> std::result::Result<Value, Error> {
        if let Some(names) = self.look_up(namespace, |listing| Some(listing.names())) {
            return Ok(names);
        }
        let (kind, prefix) = services_in(namespace);
        self.get(kind, prefix)
    }

    /// The function `service`.
    fn service(&self, namespace: &str, name: &str) -> std::result::Result<Value, Error> {
        match self.look_up(namespace, |listing| listing.service(name)) {
            Some(instances) => Ok(instances),
            None => self.get(Kind::Service, format!("services/{namespace}/{name}/")),
        }
    }

    /// Returns a value from a namespace, if that is followed as a whole.
    fn look_up(&self, namespace: &str, find: impl FnOnce(&Listing) -> Option<Value>) -> Option<Value> {
        let mut all = self.listed.lock();
        let listed = all.get_mut(namespace)?;
        listed.is_used = true;
        find(&listed.listing)
    }

    /// Returns an undefined value, and remembers `name` for the error message that may follow.
    fn undefined(&self, name: &str) -> Value {
        let mut absent = self.absent.lock();
        absent.retain(|other| other != name);
        absent.insert(0, name.to_owned());
        absent.truncate(ABSENT_MAX);
        Value::UNDEFINED
    }

    /// The function `env`. An unset variable is undefined, and a withheld one is an error.
    fn variable(&self, name: &str, withheld: &[String]) -> std::result::Result<Value, Error> {
        if withheld.iter().any(|credential| credential == name) {
            return Err(refusal("variable is a credential for the store, allow it with --pass-credentials"));
        }

        // With such a name, `getenv` would return the end of another variable.
        let is_valid = !name.contains('=');
        match std::env::var_os(name) {
            Some(value) if is_valid => Ok(values::from_bytes(value.as_encoded_bytes())),
            _ => Ok(self.undefined(name)),
        }
    }

    /// Returns the value of a source. One that was not read yet is recorded for the next pass, and fails this one.
    fn get(&self, kind: Kind, name: String) -> std::result::Result<Value, Error> {
        match self.sources.lock().entry((kind, name.clone())).or_default() {
            Some(value) if value.is_undefined() => Ok(self.undefined(&name)),
            Some(value) => Ok(value.clone()),
            // An empty list instead of a failure lets one pass find all services of a loop.
            None if kind == Kind::Service => Ok(Vec::<Value>::new().into()),
            None => Err(ErrorKind::UndefinedError.into()),
        }
    }

    /// Returns the sources that were requested, but not read yet. Fails if the templates request too many.
    fn missing(&self) -> Result<Vec<Source>> {
        let all = self.sources.lock();
        if all.len() > SOURCES_MAX {
            return Err(Failure::new(format!(
                "templates need more than {SOURCES_MAX} watches, use keys(PREFIX)"
            )));
        }
        Ok(all.iter().filter(|(_, value)| value.is_none()).map(|(source, _)| source.clone()).collect())
    }
}

/// Returns the engine for rewritten templates, without the functions that read the store.
pub(super) fn environment() -> std::result::Result<Environment<'static>, Error> {
    let mut environment = Environment::new();
    environment.set_syntax(SyntaxConfig::builder().keep_trailing_newline(true).build()?);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    // Errors then name their expression.
    environment.set_debug(true);

    limit::install(&mut environment);
    operators::install(&mut environment);
    filters::install(&mut environment);
    predicates::install(&mut environment);
    Ok(environment)
}

pub struct Templates {
    environment: Environment<'static>,
    /// Names and texts. They are not in `environment`, where an include could select them.
    templates: Vec<(String, String)>,
    originals: Originals,
    requests: Requests,
}

impl Templates {
    /// Reads and parses the files. `namespace` is the default for services.
    pub fn load(
        names: &[&str],
        includes: Includes,
        namespace: &str,
        credentials: CredentialArgs,
    ) -> Result<Self> {
        let originals = Originals::default();
        let failed = |error| failure(&error, &originals, &[]);
        let mut environment = environment().map_err(failed)?;
        let of_includes = originals.clone();
        environment.set_loader(move |name| Ok(includes.read(name)?.map(|text| of_includes.rewrite(text))));

        let requests = Requests::default();
        requests.install(&mut environment, namespace, credentials);

        let mut templates = Vec::new();
        for &name in names {
            let text = folkmoot_text::read_file(name, TEMPLATE_BYTES_MAX)
                .map_err(|error| Failure::new(format!("{error}; template={name}")))?;
            let text = originals.rewrite(text);
            environment.template_from_named_str(name, &text).map_err(failed)?;
            templates.push((name.to_owned(), text));
        }
        Ok(Self { environment, templates, originals, requests })
    }

    /// Returns the text of each template. Repeats the passes until they request no source that was not read, and
    /// ignores the errors of all passes but the last.
    pub async fn render(&self, sources: &mut Sources<'_>) -> Result<Vec<String>> {
        self.requests.sources.lock().clear();
        self.requests.listed.lock().clear();
        sources.refresh();

        loop {
            for (namespace, listing) in sources.listings().await {
                self.requests.listed.lock().entry(namespace).or_insert(Listed { listing, is_used: false });
            }

            let texts: Vec<_> = self.templates.iter().map(|(name, text)| self.pass(name, text)).collect();
            let missing = self.requests.missing()?;
            if missing.is_empty() {
                return texts.into_iter().collect();
            }

            if sources.widen(&missing).await {
                // The next pass requests those again that it doesn't find in their namespace.
                self.requests.sources.lock().retain(|_, value| value.is_some());
                continue;
            }
            for source in missing {
                let value = sources.value(&source).await?;
                self.requests.sources.lock().insert(source, Some(value));
            }
        }
    }

    /// Returns one text of the last [`Self::render`] with a mask in place of each secret. Returns `None` if its template
    /// fails with that mask, as when it parses a secret.
    pub async fn render_masked(
        &self,
        index: usize,
        text: &str,
        sources: &mut Sources<'_>,
    ) -> Result<Option<String>> {
        let real = self.requests.sources.lock().clone();
        let mut masked = real.clone();
        let mut has_secrets = false;
        for (source, value) in &mut masked {
            if let Some(hidden) = sources.masked(source).await? {
                *value = Some(hidden);
                has_secrets = true;
            }
        }
        if !has_secrets {
            return Ok(Some(text.to_owned()));
        }

        *self.requests.sources.lock() = masked;
        let (name, template) = &self.templates[index];
        let rendered = self.pass(name, template);
        *self.requests.sources.lock() = real;
        Ok(rendered.ok())
    }

    /// Returns whether the last call of [`Self::render`] has used a source.
    pub fn uses(&self, source: &Source) -> bool {
        let is_listed =
            |(namespace, listed): (&String, &Listed)| listed.is_used && services_in(namespace) == *source;
        self.requests.sources.lock().contains_key(source) || self.requests.listed.lock().iter().any(is_listed)
    }

    /// Renders one template with the sources that were read so far.
    fn pass(&self, name: &str, text: &str) -> Result<String> {
        self.requests.absent.lock().clear();
        let rendered = self.environment.render_named_str(name, text, ());
        rendered.map_err(|error| failure(&error, &self.originals, &self.requests.absent.lock()))
    }
}
