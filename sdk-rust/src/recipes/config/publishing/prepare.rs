//! Checks the items of a plan, and encrypts their secrets.

use std::collections::BTreeSet;

use bytes::Bytes;
use folkmoot_formats::invisible;
use folkmoot_formats::tree::{self, Items};

use super::plan::Plan;
use super::publish::{Action, Publish};
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::releases::ledger::{self, ReleaseKind};
use crate::recipes::config::secrets::cipher::{Keyring, Recipients};
use crate::recipes::config::secrets::encryption::{self, ChosenCiphertexts, Encryption};
use crate::recipes::config::secrets::keys::KeyOptions;
use crate::recipes::config::secrets::masking::Secrets;
use crate::recipes::config::secrets::misplaced::{self, Misplaced};
use crate::recipes::config::secrets::schema;
use crate::recipes::keys::check_new_name;
use crate::runtime;

impl Publish {
    /// Returns the checked plan with the items to store, and the places of the secrets; `None` if nothing would change.
    ///
    /// Each release and each preview passes here, so no secret reaches a namespace with recipients in the clear (CF-24).
    pub(super) async fn prepare(&self, snapshot: &Snapshot) -> Result<Option<(Plan, BTreeSet<String>)>> {
        let mut plan = self.plan(snapshot).await?;
        self.check_new_names(snapshot, &plan)?;
        let mut secrets = None;
        let chosen = ChosenCiphertexts::default();

        // An abort stores no value, and must work in any state.
        if plan.kind != ReleaseKind::Abort {
            let recipients = self.config.trusted_recipients(snapshot, self.new_recipients())?;
            let has_ciphertext = || plan.items.iter().any(|(path, value)| Secrets::is_encrypted(path, value));
            if !recipients.is_empty() || snapshot.recipients.is_some() || has_ciphertext() {
                secrets =
                    Some(Box::pin(self.check_and_encrypt(snapshot, &mut plan, recipients, &chosen)).await?);
            }
        }

        if let Some(items) = plan.staged.take() {
            let chosen = secrets.is_some().then_some(&chosen);
            plan.staged = Some(Box::pin(self.prepare_staged(snapshot, &plan, items, chosen)).await?);
        }

        if !self.has_effect(snapshot, &plan)? {
            return Ok(None);
        }
        let secrets = match secrets {
            Some(secrets) => secrets,
            None => self.check(snapshot, &plan).await?,
        };
        if let Some(release) = plan.restored.filter(|release| snapshot.ledger.is_purged(*release)) {
            self.refuse_masks(snapshot, &plan)?;
            encryption::refuse_purged(&plan.items, &snapshot.items)?;
            tracing::warn!(
                release,
                "secrets of the release were purged, the rollback keeps the current ones"
            );
        }
        self.check_misplaced_secrets(snapshot, &plan)?;
        Ok(Some((plan, secrets)))
    }

    /// Checks the items for the readers of the running rollout, and returns them as they're stored. They differ from
    /// the prepared ones of `main` only where the rollout has staged an item. `chosen` has the ciphertexts of `main`,
    /// if that has passed through the encryption.
    async fn prepare_staged(
        &self,
        snapshot: &Snapshot,
        main: &Plan,
        items: Items,
        chosen: Option<&ChosenCiphertexts>,
    ) -> Result<Items> {
        let staged = snapshot.staged.keys().map(|path| (path.clone(), items.get(path).cloned())).collect();
        let items = ledger::changed(main.items.clone(), &staged);
        let mut plan =
            Plan { kind: ReleaseKind::Promote, restored: None, items, rollout: None, staged: None };
        if let Some(chosen) = chosen {
            let recipients = self.config.trusted_recipients(snapshot, self.new_recipients())?;
            self.check_and_encrypt(snapshot, &mut plan, recipients, chosen).await?;
        } else {
            self.check(snapshot, &plan).await?;
        }
        Ok(plan.items)
    }

    /// Looks for new values that are named like a secret, but aren't one. A new schema or new recipients check all
    /// values. With recipients, a change fails unless the value may be meant to be public.
    fn check_misplaced_secrets(&self, snapshot: &Snapshot, plan: &Plan) -> Result<()> {
        const WHY: &str = "value is named like a secret, but the schema doesn't mark this path, so it would be stored \
                           in the clear; mark it, or to put a file at the root, name it _ as in _.yaml";
        let Some(schema) = self.schema_after(snapshot) else { return Ok(()) };
        let checks_all = snapshot.schema.as_ref() != Some(schema) || self.changes_recipients(snapshot);
        let checked = if checks_all { &Items::new() } else { &snapshot.items };
        let is_strict = matches!(self.action, Action::Change) && self.recipients_after(snapshot).is_some();

        let found = misplaced::find(schema, &self.secrets(snapshot), &plan.items, checked);
        for Misplaced { may_be_public, item, path } in found {
            if is_strict && !may_be_public {
                let text = format!(
                    "{WHY}; if it's public, list it in the schema's properties item={item:?} path={path:?}"
                );
                return Err(Error::new(ErrorKind::InvalidConfig, text));
            }
            tracing::warn!(item, path, "{}", WHY.replace("would be", "is"));
        }
        Ok(())
    }

    /// Checks the names and the keys that the plan creates. A rollback or a promotion only repeats names of earlier releases.
    fn check_new_names(&self, snapshot: &Snapshot, plan: &Plan) -> Result<()> {
        if !matches!(self.action, Action::Change) {
            return Ok(());
        }
        if snapshot.ledger.0.is_empty() {
            check_new_name("namespace", &self.config.namespace)?;
        }

        for (path, value) in
            plan.items.iter().filter(|(path, value)| snapshot.items.get(*path) != Some(*value))
        {
            invisible::check(path, value).map_err(Error::parsing)?;
        }
        let mut new_items = plan.items.keys().filter(|path| !snapshot.items.contains_key(*path));
        new_items.try_for_each(|path| check_new_name("item", path))
    }

    /// Completes the plan with the stored secrets that it does not supply, checks it while the supplied ones are in the
    /// clear, and encrypts those. Returns the places of the secrets.
    async fn check_and_encrypt(
        &self,
        snapshot: &Snapshot,
        plan: &mut Plan,
        recipients: Recipients,
        chosen: &ChosenCiphertexts,
    ) -> Result<BTreeSet<String>> {
        let config = &self.config;
        if !recipients.is_empty() && Secrets::new(self.schema_after(snapshot), BTreeSet::new()).is_empty() {
            return Err(config.refusal(
                "namespace would have recipients, but no schema that marks a secret to encrypt; mark one with \
                 \"writeOnly\": true, or delete the recipients",
            ));
        }
        if plan.rollout.is_some() && plan.staged.is_none() {
            self.check_other_readers(snapshot, plan, &recipients)?;
        }

        let continues_rollout = matches!(plan.kind, ReleaseKind::Rollout | ReleaseKind::Promote);
        let stored = if continues_rollout { snapshot.items_with_staged() } else { snapshot.items.clone() };
        if self.options.replace {
            let mut kept = stored.clone();
            kept.retain(|path, _| self.changes.get(path) != Some(&None));
            encryption::keep_omitted(&mut plan.items, &kept, &self.secrets(snapshot))?;
        }
        encryption::fill_masks(&mut plan.items, &stored, &self.secrets(snapshot))?;
        self.refuse_masks(snapshot, plan)?;
        let places = self.check(snapshot, plan).await?;

        let items = plan.items.clone();
        let secrets = self.secrets(snapshot);
        let sets_recipients = self.changes_recipients(snapshot);
        let may_encrypt = !config.keys.is_ciphertext_only;
        let expected = recipients.clone();
        let binding = config.binding();
        let chosen = chosen.clone();
        let encrypt = move |keyring: &Keyring| {
            let encryption = Encryption {
                binding: &binding,
                recipients: &recipients,
                sets_recipients,
                keyring,
                may_encrypt,
                stored: &stored,
                chosen: &chosen,
            };
            encryption.apply(items, &secrets)
        };
        // An unbound ciphertext may have been copied from another namespace, so no routine step binds one.
        let accepts_unbound = self.recipients.is_some() || matches!(self.action, Action::Rollback(Some(_)));
        let keys = KeyOptions { accepts_unbound, ..config.keys.clone() };
        plan.items = keys.with_keyring(&config.client, encrypt).await?;

        // Ciphertexts are larger than their values.
        self.check_changes(&ledger::difference(&snapshot.items, &plan.items))?;
        if !encryption::violations(&config.binding(), &plan.items, &self.secrets(snapshot), &expected)?
            .is_empty()
        {
            return Err(Error::internal("a secret was not encrypted, and nothing was published"));
        }
        Ok(places)
    }

    /// Fails if a release during a rollout would leave a secret unencrypted in the items that it cannot change.
    fn check_other_readers(&self, snapshot: &Snapshot, plan: &Plan, recipients: &Recipients) -> Result<()> {
        let mut states = vec![snapshot.items.clone()];
        if plan.kind != ReleaseKind::Rollout {
            states.push(snapshot.items_with_staged());
        }

        for items in &states {
            if let Some((path, _)) =
                encryption::violations(&self.config.binding(), items, &self.secrets(snapshot), recipients)?
                    .pop_first()
            {
                let text =
                    "a stored secret must be encrypted for all readers, publish without a rollout first";
                return Err(self.config.refusal(&format!("{text} item={path:?}")));
            }
        }
        Ok(())
    }

    /// Fails if a changed item has a mask in place of any part of a secret.
    fn refuse_masks(&self, snapshot: &Snapshot, plan: &Plan) -> Result<()> {
        let secrets = self.secrets(snapshot);
        for (path, value) in
            plan.items.iter().filter(|(path, value)| snapshot.items.get(*path) != Some(*value))
        {
            if let Some(leaf) = secrets.leaves(path, value)?.iter().find(|leaf| leaf.is_mask()) {
                let why = leaf.error(
                    "secret is *** or was purged, and no ciphertext is stored in its place; publish the item with \
                     the secret",
                );
                return Err(Error::new(ErrorKind::InvalidConfig, format!("{why} item={path:?}")));
            }
        }
        Ok(())
    }

    /// Returns whether the plan needs a release. Fails for a rollout that changes no item.
    fn has_effect(&self, snapshot: &Snapshot, plan: &Plan) -> Result<bool> {
        if plan.items != snapshot.items || !matches!(self.action, Action::Change) {
            return Ok(true);
        }
        if plan.kind == ReleaseKind::Rollout {
            return Err(self.config.refusal("rollout would change no item"));
        }

        let changes_schema = self.schema_after(snapshot) != snapshot.schema.as_ref();
        let changes_keep = self.keep_after(&snapshot.head) != snapshot.head.keep;
        Ok(changes_schema || changes_keep || self.changes_recipients(snapshot))
    }

    /// Checks all items that a reader can receive afterwards. Returns the places of the secrets.
    async fn check(&self, snapshot: &Snapshot, plan: &Plan) -> Result<BTreeSet<String>> {
        let changes = ledger::difference(&snapshot.items, &plan.items);
        self.check_changes(&changes)?;
        let changed_paths: Vec<_> = changes.keys().map(String::as_str).collect();
        tree::check(&plan.items, &changed_paths).map_err(Error::parsing)?;

        let schema = self.schema_after(snapshot);
        // An abort must work even if a change from outside has violated the schema.
        if let Some(schema) = schema
            && plan.kind != ReleaseKind::Abort
        {
            let mut states = states_to_check(snapshot, plan, schema);
            // Recipients must be able to precede the first items, which a schema may require.
            if self.recipients.is_some() && self.changes.is_empty() {
                states.retain(|items| !items.is_empty());
            }
            let check = schema::check(schema.clone(), states);
            runtime::within(&self.config.client.connections()?.handle, check).await?;
        }

        snapshot.secrets(schema).check_unmasked(&changes)?;
        let old_and_new_schema = snapshot.schema.iter().chain(self.schema.iter().flatten());
        let secrets = Secrets::new(old_and_new_schema, BTreeSet::new());
        Ok(secrets.places(snapshot.items.iter().chain(&plan.items)))
    }
}

/// Returns the sets of items that must match `schema`.
fn states_to_check(snapshot: &Snapshot, plan: &Plan, schema: &Bytes) -> Vec<Items> {
    let is_new_schema = snapshot.schema.as_ref() != Some(schema);
    // A new schema applies to all readers, so it must also match the items that this release leaves in use.
    let mut states = match plan.kind {
        ReleaseKind::Schema if is_new_schema => vec![snapshot.items.clone(), snapshot.items_with_staged()],
        ReleaseKind::Rollout if is_new_schema => vec![snapshot.items.clone()],
        _ => Vec::new(),
    };
    // A schema may precede the first items.
    states.retain(|items| !items.is_empty());

    if plan.kind != ReleaseKind::Schema {
        states.push(plan.items.clone());
    }
    states.dedup();
    states
}
