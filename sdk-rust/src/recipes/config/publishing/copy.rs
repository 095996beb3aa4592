//! Plans the release that makes a namespace a copy of another, which may lie in another environment.

use super::publish::Publish;
use crate::error::{ErrorKind, Result};
use crate::recipes::config::namespace::Config;
use crate::recipes::config::secrets::cipher::{Keyring, Recipients};
use crate::recipes::config::secrets::masking::Secrets;
use crate::recipes::config::secrets::promotion::{CopiedSecrets, Promotion, Reencrypt};

/// Options of [`Config::copy_from`].
#[derive(Clone, Default)]
pub struct CopyOptions {
    /// Whether to add the encrypted secrets that the destination lacks. This needs the key file of the source.
    pub with_secrets: bool,
    /// The recipients that the same release sets, if any.
    pub recipients: Vec<String>,
    /// The revision of a review, after which the source must not have changed.
    pub reviewed: Option<i64>,
}

/// The result of [`Config::copy_from`].
#[derive(Debug)]
pub struct CopyPlan {
    /// The release, to review or to commit.
    pub publish: Publish,
    /// The revision at which the destination's secrets were read, for [`Publish::based_on`].
    pub revision: i64,
    /// What the release does with the encrypted secrets.
    pub secrets: CopiedSecrets,
}

impl Config {
    /// Plans a release with the items and the schema of `source`, and the encrypted secrets of this namespace. Writes
    /// nothing.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn copy_from(&self, source: &Config, options: CopyOptions) -> Result<CopyPlan> {
        if source.namespace == self.namespace && source.client.keys() == self.client.keys() {
            let why = "source and destination are the same, name another namespace or environment";
            return Err(self.refusal(why).with_kind(ErrorKind::InvalidArgument));
        }
        let theirs = source.existing_snapshot().await?;
        if let Some(revision) = options.reviewed
            && source.has_changed_since(&theirs, revision).await?
        {
            let why = "source has changed since that revision, review the copy again";
            return Err(source.refusal(why).with_kind(ErrorKind::Conflict));
        }
        if theirs.head.rollout.is_some() {
            tracing::warn!(
                namespace = source.namespace,
                "a rollout is running in the source, its values are not copied"
            );
        }

        let ours = self.snapshot().await?;
        let new_recipients = Some(Recipients::parse(&options.recipients)?).filter(|new| !new.is_empty());
        let recipients = self.trusted_recipients(&ours, new_recipients.as_ref())?;
        let places = theirs.secret_places().chain(ours.secret_places()).collect();
        let secrets = Secrets::new(theirs.schema.iter().chain(&ours.schema), places);

        let from = source.binding();
        let to = self.binding();
        let source_items = theirs.items;
        let stored = ours.items;
        let with_secrets = options.with_secrets;
        let copy = move |keyring: &Keyring| {
            let reencrypt = |ciphertext: &str| recipients.encrypt(&to, &keyring.decrypt(&from, ciphertext)?);
            let reencrypt: Reencrypt<'_> = &reencrypt;
            Promotion::new(&stored, &secrets, with_secrets.then_some(reencrypt)).copy(&source_items)
        };
        let (items, secrets) = source.keys.with_keyring(&source.client, copy).await?;
        if items.is_empty() {
            return Err(source.refusal("source has no values to copy, except any encrypted secrets"));
        }

        let origin = source.client.environment().map(|name| format!(" in {name}")).unwrap_or_default();
        let message = format!("copy of {}{origin}, release {}", source.namespace, theirs.head.release);
        let mut publish = self.publish().replace().message(message);
        for (path, value) in items {
            publish = publish.set(path, value);
        }
        // Without the marks of the source, its secrets would be shown and stored in the clear.
        if let Some(schema) = &theirs.schema {
            publish = publish.schema(Some(&String::from_utf8_lossy(schema)));
        }
        publish.source_revision = Some(theirs.revision);
        Ok(CopyPlan { publish, revision: ours.revision, secrets })
    }
}
