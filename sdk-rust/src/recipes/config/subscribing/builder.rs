//! The builder for a typed configuration.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use folkmoot_formats::item::Reading;
use folkmoot_formats::tree::Selection;
use serde::de::DeserializeOwned;

use super::decide::batches::RollingRestart;
use super::decide::model::{OwnModel, Refusal, Validate};
use super::decide::task::ConfigTask;
use super::deliver::delivery::Delivery;
use super::deliver::reader::{ConfigWatch, Shared};
use super::read::cache::Cache;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::recipes::config::namespace::{Config, check_namespace, is_plain};
use crate::recipes::config::releases::report::Identity;
use crate::recipes::config::secrets::keys::KeyOptions;
use crate::runtime;
use crate::transport::endpoint::ConfiguredEndpoint;

const INITIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for the first report of a reader that has its configuration.
const FIRST_REPORT_MAX: Duration = Duration::from_secs(2);

/// Options of a typed configuration as one record, for language bindings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct ConfigOptions {
    /// Base namespaces that supply any values missing from this namespace. Earlier entries take precedence.
    pub extends: Vec<String>,
    /// Directory in which to cache the last valid configuration.
    pub cache_dir: Option<PathBuf>,
    /// Time to wait for the store before the cache is used; 5 s by default.
    pub initial_timeout: Option<Duration>,
    /// See [`ConfigBuilder::debounce`].
    pub debounce: Option<Duration>,
    /// Id of the reader; the client's instance id by default.
    pub id: Option<String>,
    /// Labels of the reader, in addition to `FOLKMOOT_LABELS`.
    pub labels: BTreeMap<String, String>,
    /// Profiles that select the documents of YAML and properties items.
    pub profiles: Vec<String>,
    /// Whether to deliver one flat object of texts, with the names and values that Spring Boot reads.
    pub spring_properties: bool,
    /// Whether a number or boolean that would print differently, such as `0123`, is delivered as its written text.
    pub as_written: bool,
    /// File with the private age keys that decrypt secrets; `FOLKMOOT_AGE_KEY_FILE` by default.
    pub age_key_file: Option<PathBuf>,
    /// See [`ConfigBuilder::json_schema`].
    pub json_schema: Option<String>,
}

/// Options for reading a namespace as a typed configuration.
#[must_use = "nothing is read until it is opened"]
pub struct ConfigBuilder<T> {
    client: Client,
    namespace: String,
    validate: Option<Validate<T>>,
    options: ConfigOptions,
    keys: KeyOptions,
    reading: Reading,
    is_passive: bool,
    confirms_manually: bool,
    restart: Option<RollingRestart>,
    is_once: bool,
    begins_with_cache: bool,
    has_public_reasons: bool,
    /// A label that was given two values.
    ambiguous_label: Option<String>,
    notice: fn(&str),
}

impl<T> std::fmt::Debug for ConfigBuilder<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConfigBuilder").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

impl Config {
    /// Reads the namespace as a value of type `T`, and follows its changes.
    ///
    /// The items are combined into one tree. An item's path determines its position in the tree, and its suffix
    /// determines its format: `.json`, `.yaml`, `.yml`, `.toml`, `.properties`, `.env`, or `.txt` for plain text. The
    /// contents of an item named `_`, such as `_.yaml`, are merged directly into its parent folder.
    ///
    /// An item without a suffix is a string, unless a boolean or a number prints exactly the same. The type of its
    /// field has the last word: a `String` takes `123456`, and an `f64` takes `0.50`. An empty namespace, and items for
    /// which `T` has no field, are logged as warnings.
    pub fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> ConfigBuilder<T> {
        ConfigBuilder {
            client: self.client.clone(),
            namespace: self.namespace.clone(),
            validate: None,
            options: ConfigOptions::default(),
            keys: self.keys.clone(),
            reading: Reading::Default,
            is_passive: false,
            confirms_manually: false,
            restart: None,
            is_once: false,
            begins_with_cache: false,
            has_public_reasons: false,
            ambiguous_label: None,
            notice: |text| tracing::warn!("{text}"),
        }
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> ConfigBuilder<T> {
    /// Replaces all options.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn options(mut self, options: ConfigOptions) -> Self {
        self.options = options;
        self
    }

    /// Adds a base namespace that supplies any values missing from this namespace.
    ///
    /// Base namespaces added earlier take precedence over those added later.
    pub fn extends(mut self, namespace: impl Into<String>) -> Self {
        self.options.extends.push(namespace.into());
        self
    }

    /// Activates a profile. As in Spring, a document of a YAML or properties item applies only if its
    /// `spring.config.activate.on-profile` matches the active profiles.
    ///
    /// Without this call, the profiles in `spring.profiles.active` are active, or else the profile `default`.
    pub fn profile(mut self, name: impl Into<String>) -> Self {
        self.options.profiles.push(name.into());
        self
    }

    /// Reports the JSON Schema of `T`, such as that of `schemars::schema_for!`. The command line and the console then list
    /// its settings, and refuse a value that violates it. The reader itself doesn't use it.
    ///
    /// Mark a secret with `"writeOnly": true`, so that its default isn't reported. Mark a field with
    /// `"x-unchecked": true` if it accepts more than its schema says, as with `deserialize_with`.
    pub fn json_schema(mut self, schema: impl Into<String>) -> Self {
        self.options.json_schema = Some(schema.into());
        self
    }

    /// Selects the meaning of unquoted values.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn reading(mut self, reading: Reading) -> Self {
        self.reading = reading;
        self
    }

    /// Sets a validator, which receives the previous configuration, if any, and the new one.
    ///
    /// If the validator returns an error or takes longer than 5 s, the last valid configuration stays in use. The
    /// validator runs on a separate thread, so it is allowed to block.
    pub fn validate<E: std::fmt::Display>(
        self,
        check: impl Fn(Option<&T>, &T) -> Result<(), E> + Send + Sync + 'static,
    ) -> Self {
        self.check(move |old, new| check(old, new).map(|()| Vec::new()).map_err(Refusal::rejected))
    }

    /// Like [`validate`](Self::validate), but the callback can also report that the configuration does not fit the
    /// type. It returns the dotted paths for which the type has no field.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn check(
        mut self,
        check: impl Fn(Option<&T>, &T) -> Result<Vec<String>, Refusal> + Send + Sync + 'static,
    ) -> Self {
        let check = Arc::new(check);
        self.validate = Some(Arc::new(move |old, new| {
            let check = check.clone();
            tokio::task::spawn_blocking(move || check(old.as_deref(), &new))
        }));
        self
    }

    /// Sets an asynchronous validator, which may call other services. It is cancelled after 5 s.
    ///
    /// In all other respects, this works like [`validate`](Self::validate).
    pub fn validate_async<E: std::fmt::Display, F>(
        mut self,
        check: impl Fn(Option<Arc<T>>, Arc<T>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        self.validate = Some(Arc::new(move |old, new| {
            let checking = check(old, new);
            tokio::spawn(async move { checking.await.map(|()| Vec::new()).map_err(Refusal::rejected) })
        }));
        self
    }

    /// Caches the last valid configuration in this directory, readable only by this user.
    ///
    /// The cache is used if the store is unavailable at startup or has no valid configuration. It is not used if the
    /// store rejects the credentials or permissions of the client.
    ///
    /// Several applications may share the directory, because a cache file is used only if its namespaces and key prefix
    /// match. If the directory holds files from several clusters, the file must also list one of this client's
    /// endpoints.
    pub fn cache_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.options.cache_dir = Some(dir.into());
        self
    }

    /// Sets the file with the private age keys that decrypt secrets, in place of [`Config::age_key_file`].
    ///
    /// Without a matching key, the reader rejects a release with encrypted secrets. It tries again when the file
    /// changes.
    pub fn age_key_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.options.age_key_file = Some(file.into());
        self
    }

    /// Sets how long [`open`](Self::open) waits for the store before it uses the cache; 5 s by default.
    pub fn initial_timeout(mut self, timeout: Duration) -> Self {
        self.options.initial_timeout = Some(timeout);
        self
    }

    /// Sets the quiet period after which pending changes are applied together.
    ///
    /// By default it is 50 ms, and a release that follows a quiet period is applied at once. If changes keep arriving,
    /// they are applied after ten periods.
    pub fn debounce(mut self, pause: Duration) -> Self {
        self.options.debounce = Some(pause);
        self
    }

    /// Sets the id under which this reader reports, and by which a rollout to a percentage selects it. It should stay
    /// the same across restarts. The default is the client's [instance id](crate::Client::instance_id).
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.options.id = Some(id.into());
        self
    }

    /// Adds a label by which a rollout can select this reader. `FOLKMOOT_LABELS` adds more, as in `zone=eu,tier=web`.
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let name = name.into();
        let value = value.into();
        let earlier = self.options.labels.insert(name.clone(), value.clone());
        if earlier.is_some_and(|earlier| earlier != value) {
            self.ambiguous_label = Some(name);
        }
        self
    }

    /// Neither reports nor takes part in rollouts and batches, as suits an application that only displays the
    /// configuration.
    pub fn passive(mut self) -> Self {
        self.is_passive = true;
        self
    }

    /// Gives each change a health check period, which ends with [`ConfigWatch::confirm`]. This suits an application
    /// whose reload can fail.
    ///
    /// A configuration being checked is neither cached nor reported as running, and only a rollback replaces it. The
    /// application must therefore confirm each change, also the first.
    pub fn confirm_manually(mut self) -> Self {
        self.confirms_manually = true;
        self
    }

    /// Delivers a release to the readers of the namespace in batches (CF-22). Implies
    /// [`confirm_manually`](Self::confirm_manually): the confirmation ends the health check period, and lets the next
    /// reader begin.
    ///
    /// A reader that starts while the batch is full begins with the [stable release](crate::recipes::config::Source::Fallback) or its cache.
    /// One that may not report waits for a random delay instead, and logs a warning.
    pub fn rolling_restart(mut self, restart: RollingRestart) -> Self {
        self.restart = Some(restart);
        self.confirm_manually()
    }

    /// Delivers the cached configuration first, so that a newer release waits for its slot. This suits an application
    /// that keeps serving while its reader restarts.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn begin_with_cache(mut self) -> Self {
        self.begins_with_cache = true;
        self
    }

    /// Declares that no rejection repeats a value, so that publishers see it in spite of secrets. Used by the CLI, which
    /// writes these texts itself.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn public_reasons(mut self) -> Self {
        self.has_public_reasons = true;
        self
    }

    /// Delivers only the first configuration. The reader does not report, and gets no second try.
    pub fn once(mut self) -> Self {
        self.is_once = true;
        self
    }

    /// Receives the warnings about batches, reports and the cache, for an application that has no log.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn on_notice(mut self, notice: fn(&str)) -> Self {
        self.notice = notice;
        self
    }

    /// Reads the configuration and starts watching it for changes.
    ///
    /// # Errors
    /// If neither the store, the cache nor [the stable release](crate::recipes::config::Source::Fallback) has a valid configuration:
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig) if the store's configuration cannot be parsed or does not fit
    /// the type, [`Rejected`](crate::ErrorKind::Rejected) if the validator rejects it,
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the store does not answer.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect, except that it may delay a [rolling restart](Self::rolling_restart) until its
    /// limit.
    pub async fn open(self) -> Result<ConfigWatch<T>> {
        let initial_timeout = self.options.initial_timeout.unwrap_or(INITIAL_TIMEOUT);
        let task = self.into_task()?;
        let handle = task.client.connections()?.handle.clone();

        let start = runtime::within(&handle, Box::pin(task.start(initial_timeout))).await?;
        let current = Arc::new(ArcSwap::new(start.first.candidate.loaded.clone()));
        let (follower, reported) = Delivery::spawn(task.clone(), start, current.clone())?;

        let last = current.clone();
        // A forked child calls this to follow the store again, from the parent's last configuration.
        let restart = Box::new(move || {
            let start = task.resume(last.load_full());
            let (follower, _) = Delivery::spawn(task.clone(), start, last.clone())?;
            Ok(follower)
        });

        // A publisher that waits for the readers must find this one from now on.
        let first_report = async { tokio::time::timeout(FIRST_REPORT_MAX, reported).await };
        // The channel only closes. After a timeout, the reader starts anyway.
        let _ = runtime::within(&handle, first_report).await;

        let follower = ArcSwap::from_pointee(follower);
        Ok(ConfigWatch::new(Shared { current, follower, restart }))
    }

    /// Checks the options, and completes them with their defaults.
    fn into_task(self) -> Result<ConfigTask<T>> {
        if let Some(name) = &self.ambiguous_label {
            return Err(Error::invalid(format!("label has two values, give it one label={name:?}")));
        }
        if let Some(RollingRestart { percent, .. }) = self.restart
            && !(1..=100).contains(&percent)
        {
            return Err(Error::invalid(format!("size of a batch must be from 1 to 100 percent={percent}")));
        }

        let reading = if self.options.spring_properties {
            Reading::Spring
        } else if self.options.as_written {
            Reading::Written
        } else {
            self.reading
        };
        let selection = Selection::new(reading, self.options.profiles.clone()).map_err(Error::parsing)?;

        let ConfigOptions { extends, cache_dir, debounce, id, labels, age_key_file, json_schema, .. } =
            self.options;
        let model = json_schema.map(|schema| OwnModel { schema, profiles: self.options.profiles.clone() });
        let mut keys = self.keys;
        keys.file = age_key_file.or(keys.file);

        // In `extends` the first namespace takes precedence, and in `namespaces` the last.
        let mut namespaces: Vec<String> = extends.into_iter().rev().collect();
        namespaces.push(self.namespace.clone());
        for namespace in &namespaces {
            check_namespace(namespace)?;
        }

        let connections = self.client.connections()?;
        let cache = cache_dir.map(|dir| Cache {
            dir,
            namespaces: namespaces.clone(),
            prefix: self.client.keys().key(b""),
            profiles: self.options.profiles,
            endpoints: connections.options.endpoints.iter().map(ConfiguredEndpoint::name).collect(),
        });

        let is_passive = self.is_passive || self.client.is_passive();
        let restart = if is_passive { None } else { self.restart };
        let has_releases = !namespaces.iter().all(|name| is_plain(name));
        if !has_releases && (id.is_some() || !labels.is_empty()) {
            (self.notice)(
                "id and labels have no effect on plain keys, which have neither reports nor rollouts",
            );
        }
        let reports = restart.is_some() || (has_releases && !is_passive);
        let id = id.unwrap_or_else(|| self.client.instance_id());
        let identity = if reports { Some(Identity::new(id, labels)?) } else { None };

        Ok(ConfigTask {
            identity,
            model,
            keys,
            has_seen_secrets: Arc::default(),
            has_public_reasons: self.has_public_reasons,
            confirms_manually: self.confirms_manually,
            restart,
            is_once: self.is_once,
            begins_with_cache: self.begins_with_cache,
            notice: self.notice,
            client: self.client,
            namespaces,
            selection,
            validate: self.validate,
            cache,
            debounce,
        })
    }
}
