//! Finds the former names of models. The node follows a hub's redirect, so it stores a description with the new `id` under the former name.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::Deserialize;
use straightway_mirrors::{ArtifactName, HubQuestion, HubRepository, HubRequest};
use straightway_proxy::probe::{InventoryError, KeyForm, Probe};

use super::artifact::Artifact;
use super::batch::ask;
use super::repository::StoredRepository;
use super::service::Inventory;

/// Most repositories whose description is read.
const MAX_CANDIDATES: usize = 10_000;
/// Descriptions that are in memory at a time.
const TOGETHER: usize = 64;

/// The search for the former names of some models.
pub(crate) struct AliasSearch {
    scope: ArtifactName,
    /// How the keys of the descriptions and lists of their mirrors begin.
    prefixes: Vec<String>,
    commits: HashSet<String>,
}

/// Former names, by the root of their mirror and the present name in lower case.
pub(crate) struct FoundAliases(BTreeMap<(Option<String>, String), BTreeSet<String>>);

impl AliasSearch {
    /// The search for these artifacts. `None`: none of them comes from a hub.
    pub(crate) fn of(artifacts: &[Artifact]) -> Option<Self> {
        let models = || artifacts.iter().filter(|artifact| is_of_hub(artifact));
        let prefixes: BTreeSet<_> =
            models().filter_map(|model| Some(model.route.root()? + "api/")).collect();
        Some(Self {
            scope: ArtifactName::all(models().next()?.name.kind),
            prefixes: prefixes.into_iter().collect(),
            commits: models().filter_map(|model| model.revision.clone()).collect(),
        })
    }

    pub(crate) fn run(&self, inventory: Inventory<'_>) -> Result<FoundAliases, InventoryError> {
        let mut inventory = inventory;
        inventory.prefixes = &self.prefixes;
        let mut repositories = inventory.repositories(&self.scope)?;
        // A common commit makes it likely, but a fork has that too.
        repositories.sort_by_cached_key(|repository| {
            !repository
                .subjects()
                .filter_map(|(_, subject)| subject.version)
                .any(|version| self.commits.contains(&version))
        });
        let described = repositories
            .iter()
            .filter_map(|repository| Some((repository, description_key(repository)?)));
        let mut found = BTreeMap::<_, BTreeSet<_>>::new();
        for some in described.take(MAX_CANDIDATES).collect::<Vec<_>>().chunks(TOGETHER) {
            let probes: Vec<_> = some.iter().map(|(_, key)| Probe::Document(key.clone())).collect();
            for ((repository, _), probed) in some.iter().zip(ask(inventory.caches, &probes)?) {
                if let Some(present) =
                    probed.text().and_then(|text| present_name(&repository.name, text))
                {
                    found
                        .entry((repository.route.root(), present))
                        .or_default()
                        .insert(repository.name.clone());
                }
            }
        }
        Ok(FoundAliases(found))
    }
}

impl FoundAliases {
    pub(crate) fn add_to(&self, artifacts: &mut [Artifact]) {
        for model in artifacts.iter_mut().filter(|artifact| is_of_hub(artifact)) {
            let key = (model.route.root(), model.name.repository.to_ascii_lowercase());
            model.aliases.extend(self.0.get(&key).into_iter().flatten().cloned());
        }
    }
}

fn is_of_hub(artifact: &Artifact) -> bool {
    artifact.name.kind.is_hub() && !artifact.is_own_model()
}

/// The key of a repository's stored description. Prefers the description that the node itself renews.
fn description_key(repository: &StoredRepository) -> Option<String> {
    let descriptions = repository.keys.iter().filter(|key| {
        let request = HubRequest::of(repository.preset, &key.place());
        key.form() == KeyForm::Whole
            && request.is_some_and(|request| matches!(request.question, HubQuestion::Info { .. }))
    });
    Some(descriptions.max_by_key(|key| key.target().ends_with("/revision/main"))?.key.clone())
}

/// The new name that a description gives a model. `None`: it still has this name, or the description is unreadable.
fn present_name(name: &str, description: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Description {
        id: String,
    }
    let Description { id } = serde_json::from_str(description).ok()?;
    HubRepository::named(name).name_for(&id).filter(|present| present != name)
}
