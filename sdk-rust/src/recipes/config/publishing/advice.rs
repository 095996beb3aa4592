//! Asks the models of the running readers about a change, before it is written (CF-29).

use std::collections::{BTreeMap, BTreeSet};

use folkmoot_formats::tree::Items;

use super::plan::Plan;
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::config::models::objections::{Audience, Objections, Trial};
use crate::recipes::config::namespace::Config;
use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::releases::ledger::{ReleaseKind, Rollout};
use crate::recipes::config::releases::live_models::Fleet;
use crate::recipes::config::secrets::schema;
use crate::runtime;

/// What a publication does about the objections of the readers' models. A refusal is of the kind
/// [`Rejected`](ErrorKind::Rejected).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ModelCheck {
    /// It doesn't ask them.
    #[default]
    Off,
    /// It logs each as a warning.
    Warn,
    /// It refuses those that all models share, with the advice to pass `--force`, and logs the others.
    RefuseUnanimous,
    /// It refuses any, for a caller that lets the user confirm them.
    RefuseAny,
}

impl Config {
    /// Returns the warnings about a planned change of items, or refuses it.
    pub(super) async fn consult_models(
        &self,
        check: ModelCheck,
        snapshot: &Snapshot,
        plan: &Plan,
    ) -> Result<Vec<String>> {
        if check == ModelCheck::Off || !matches!(plan.kind, ReleaseKind::Publish | ReleaseKind::Rollout) {
            return Ok(Vec::new());
        }
        let audience = self.audience(self.fleet().await?, snapshot, plan);
        if audience.trials.is_empty() {
            return Ok(Vec::new());
        }

        let asked = schema::on_own_thread(move || Ok(audience.objections()));
        let Objections { unanimous, others } =
            match runtime::within(&self.client.connections()?.handle, asked).await {
                Ok(objections) => objections,
                Err(error) => {
                    return Ok(vec![format!(
                        "the readers' models have not checked this: {}",
                        error.message()
                    )]);
                }
            };

        let is_unanimous = !unanimous.is_empty();
        let all = [unanimous, others].concat();
        let refusal = match check {
            ModelCheck::RefuseUnanimous if is_unanimous => {
                format!("{}; correct it, or pass --force", all.join("; "))
            }
            ModelCheck::RefuseAny if !all.is_empty() => all.join("; "),
            _ => return Ok(all),
        };
        Err(Error::new(ErrorKind::Rejected, refusal))
    }

    /// Returns the readers whose items the plan changes.
    fn audience(&self, fleet: Fleet, snapshot: &Snapshot, plan: &Plan) -> Audience {
        let staged = snapshot.items_with_staged();
        // The items before and after, by whether the running rollout and the planned one select a reader.
        let change = |was_selected: bool, is_selected: bool| -> Option<(&Items, &Items)> {
            let before = if was_selected { &staged } else { &snapshot.items };
            let after = match (plan.kind == ReleaseKind::Rollout, is_selected) {
                (true, false) => return None,
                (false, true) => plan.staged.as_ref()?,
                _ => &plan.items,
            };
            Some((before, after))
        };

        let mut audience = Audience { has_undecided: fleet.is_partial, ..Audience::default() };
        let mut groups = BTreeMap::<_, BTreeSet<String>>::new();
        for (reader, digest) in fleet.readers {
            let selects = |rollout: &Rollout| rollout.selects(&self.namespace, &reader.id, &reader.labels);
            let selection =
                [&snapshot.head.rollout, &plan.rollout].map(|rollout| rollout.as_ref().is_some_and(selects));
            groups.entry((digest, selection)).or_default().insert(reader.id);
        }

        for ((digest, [was_selected, is_selected]), readers) in groups {
            let Some((before, after)) = change(was_selected, is_selected) else { continue };
            match fleet.models.get(&digest) {
                Some(live) => audience.trials.push(Trial {
                    model: live.model.clone(),
                    readers,
                    bases: live.bases.clone(),
                    before: before.clone(),
                    after: after.clone(),
                }),
                None if digest.is_empty() => audience.has_untyped = true,
                None => audience.has_undecided = true,
            }
        }
        audience
    }
}
