//! Finds the base model commits that adapters (fine-tuned models) depend on. `prune` must retain such a commit even if no tag points to it.
//! Code that a model loads from another repository needs no such check, because it always comes from `main`.
use std::collections::{BTreeMap, BTreeSet};

use straightway_ledger::ItemId;
use straightway_mirrors::ArtifactName;
use straightway_proxy::transfer::TransferError;

use super::needs::{
    DependencyCollector, MAX_CONFIGURATION_BYTES, is_adapter_config, is_configuration,
};
use crate::stored::reader::StoredReader;
use crate::stored::{Artifact, MissingReason};

/// The base model versions that must not be pruned, each with the reason and the name of an adapter that depends on it.
pub(crate) type NeededBases = BTreeMap<ItemId, (BaseNeed, String)>;

/// Whether an adapter depends on a version.
#[derive(Clone, Copy)]
pub(crate) enum BaseNeed {
    Certain,
    /// The adapter's configuration is unreadable.
    Possible,
}

/// One stored version of an adapter: a fine-tuned model that needs a base model.
pub(crate) struct AdapterVersion {
    id: Option<ItemId>,
    name: ArtifactName,
    /// The base models that the adapter depends on, or `None` if one of its configuration files is unreadable.
    bases: Option<Vec<ArtifactName>>,
}

/// Reduces `model` to its adapter configuration files. A file counts if it is stored, or if it was lost despite being protected from
/// eviction. Returns `None` if there is no such file, which means that the model is not an adapter.
pub(crate) fn as_adapter(mut model: Artifact) -> Option<Artifact> {
    model.files.retain(|file| {
        is_adapter_config(&file.name)
            && is_configuration(&model.name, &file.name)
            && matches!(file.missing, None | Some(MissingReason::Lost))
    });
    (!model.files.is_empty()).then_some(model)
}

async fn bases_of(
    reader: &StoredReader,
    model: &Artifact,
) -> Result<Vec<ArtifactName>, TransferError> {
    let mut dependencies = DependencyCollector::new(&model.name);
    for file in &model.files {
        let bytes = reader.read_file(model, file, MAX_CONFIGURATION_BYTES).await?;
        dependencies.read(&file.name, &bytes);
    }
    Ok(dependencies.finish().into_iter().filter_map(|dependency| dependency.name).collect())
}

/// Returns the models in `pruned_models` (those about to be pruned) that a remaining adapter needs as its base.
pub(crate) fn find_needed_bases(
    pruned_models: &[Artifact],
    adapters: &[AdapterVersion],
) -> NeededBases {
    let pruned_ids: BTreeSet<_> = pruned_models.iter().map(Artifact::item_id).collect();
    let remaining_adapters: Vec<_> =
        adapters.iter().filter(|adapter| !pruned_ids.contains(&adapter.id)).collect();
    let needed_bases = pruned_models.iter().filter_map(|model| {
        let cause = remaining_adapters
            .iter()
            .find_map(|adapter| Some((adapter.reason_for(model)?, adapter.name.to_string())))?;
        Some((model.item_id()?, cause))
    });
    needed_bases.collect()
}

impl AdapterVersion {
    /// Reads the bases of a result of [`as_adapter`].
    pub(crate) async fn read(reader: &StoredReader, model: &Artifact) -> Self {
        let bases = bases_of(reader, model)
            .await
            .inspect_err(|error| tracing::debug!(%error, "a configuration cannot be read"))
            .ok();
        Self { id: model.item_id(), name: model.versioned_name(), bases }
    }

    fn reason_for(&self, model: &Artifact) -> Option<BaseNeed> {
        let Some(bases) = &self.bases else { return Some(BaseNeed::Possible) };
        let is_model = |base: &ArtifactName| {
            let aliases = model.records.iter().flat_map(|record| &record.aliases);
            model.has_version(base.version.as_deref())
                && aliases.chain([&model.name.repository]).any(|name| base.selects(name))
        };
        bases.iter().any(is_model).then_some(BaseNeed::Certain)
    }
}
