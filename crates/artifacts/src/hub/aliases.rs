//! Finds the former names of renamed models. A hub redirects a former name to the current one, and the node follows the redirect. The
//! description cached under the former name therefore has the current name in its `id` field.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::Deserialize;
use straightway_mirrors::{ArtifactName, Family, HubQuery, HubRepository, HubRequest};
use straightway_proxy::probe::{InventoryError, KeyForm, Probe};

use crate::stored::Artifact;
use crate::stored::batch::send_probes;
use crate::stored::caches::SiteCaches;
use crate::stored::repository::StoredRepository;

/// Maximum number of repositories whose description is read in one search.
const MAX_CANDIDATES: usize = 10_000;
/// Maximum number of model descriptions held in memory at once.
const DESCRIPTIONS_PER_BATCH: usize = 64;

/// The search for the former names of some models.
pub(crate) struct AliasSearch {
    pub(crate) scope: ArtifactName,
    /// The key prefixes under which the models' mirrors store API responses, such as descriptions and file lists.
    pub(crate) prefixes: Vec<String>,
    commits: HashSet<String>,
}

/// The former names of models, keyed by `(mirror's key prefix, current name in lower case)`.
pub(crate) struct FoundAliases(BTreeMap<(Option<String>, String), BTreeSet<String>>);

impl AliasSearch {
    /// Prepares a search for the former names of `artifacts`. Returns `None` if no artifact comes from a model hub.
    pub(crate) fn for_artifacts(artifacts: &[Artifact]) -> Option<Self> {
        let models = || artifacts.iter().filter(|artifact| is_from_hub(artifact));
        let prefixes: BTreeSet<_> =
            models().filter_map(|model| Some(model.route.root()? + "api/")).collect();
        Some(Self {
            scope: ArtifactName::all(models().next()?.name.kind),
            prefixes: prefixes.into_iter().collect(),
            commits: models().filter_map(|model| model.revision.clone()).collect(),
        })
    }

    /// Searches `repositories`, which are those of the scope below the prefixes.
    pub(crate) fn run(
        &self,
        mut repositories: Vec<StoredRepository>,
        caches: &SiteCaches,
    ) -> Result<FoundAliases, InventoryError> {
        // Check the repositories that share a commit with the models first. A shared commit suggests a rename, but does not prove one,
        // because a fork shares commits too.
        repositories.sort_by_cached_key(|repository| {
            !repository
                .subjects()
                .filter_map(|(_, subject)| subject.version)
                .any(|version| self.commits.contains(&version))
        });
        let candidates = repositories
            .iter()
            .filter_map(|repository| Some((repository, description_key(repository)?)));
        let mut aliases = BTreeMap::<_, BTreeSet<_>>::new();
        for batch in
            candidates.take(MAX_CANDIDATES).collect::<Vec<_>>().chunks(DESCRIPTIONS_PER_BATCH)
        {
            let probes: Vec<_> =
                batch.iter().map(|(_, key)| Probe::Document(key.clone())).collect();
            for ((repository, _), result) in batch.iter().zip(send_probes(caches, &probes)?) {
                if let Some(current_name) =
                    result.text().and_then(|text| parse_new_name(&repository.name, text))
                {
                    aliases
                        .entry((repository.route.root(), current_name))
                        .or_default()
                        .insert(repository.name.clone());
                }
            }
        }
        Ok(FoundAliases(aliases))
    }
}

impl FoundAliases {
    pub(crate) fn add_to(&self, artifacts: &mut [Artifact]) {
        for model in artifacts.iter_mut().filter(|artifact| is_from_hub(artifact)) {
            let key = (model.route.root(), model.name.repository.to_ascii_lowercase());
            model.aliases.extend(self.0.get(&key).into_iter().flatten().cloned());
        }
    }
}

fn is_from_hub(artifact: &Artifact) -> bool {
    artifact.name.kind.family() == Family::Hub && !artifact.is_own()
}

/// Returns the cache key of a model repository's API description, if one is stored. Prefers `/revision/main`, which the node itself
/// refreshes.
fn description_key(repository: &StoredRepository) -> Option<String> {
    let descriptions = repository.keys.iter().filter(|key| {
        let request = HubRequest::of(repository.preset, &key.place());
        key.form() == KeyForm::Whole
            && request.is_some_and(|request| matches!(request.question, HubQuery::Info { .. }))
    });
    Some(descriptions.max_by_key(|key| key.target().ends_with("/revision/main"))?.key.clone())
}

/// Extracts a renamed model's new name from its JSON `description`. Returns `None` if the model is still called `name`, or the JSON is
/// invalid.
fn parse_new_name(name: &str, description: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Description {
        id: String,
    }
    let Description { id } = serde_json::from_str(description).ok()?;
    HubRepository::from_name(name).name_for(&id).filter(|current_name| current_name != name)
}
