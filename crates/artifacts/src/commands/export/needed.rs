//! Finds the repositories that exported models depend on, and either adds them to the export or warns about them.
use std::collections::BTreeSet;

use straightway_mirrors::ArtifactName;

use super::{ExportChoice, ExportRequest, check_size, choose};
use crate::bundle::ArtifactReader;
use crate::error::KeepError;
use crate::inventory::Artifact;
use crate::needs::{
    MAX_CONFIGURATION_BYTES, MAX_DEPENDENCIES, ModelDependency, ModelNeeds, is_configuration,
    unreadable_warning,
};
use crate::service::Artifacts;

/// Finds the dependencies of the selected models, and adds them recursively if the request has `with_needed`. Returns warnings about
/// dependencies that are left out.
pub(super) async fn follow_dependencies(
    artifacts: &Artifacts,
    reader: &ArtifactReader,
    request: &ExportRequest,
    choice: &mut ExportChoice,
) -> Result<Vec<String>, KeepError> {
    let mut warnings = Vec::new();
    let mut asked = BTreeSet::new();
    let mut at = 0;
    while let Some(model) = choice.sources.get(at) {
        at += 1;
        let needs = read_dependencies(reader, model, &mut warnings).await;
        for need in needs {
            let advice = match &need.name {
                Some(name) if is_included(choice, name) || !asked.insert(name.to_string()) => None,
                Some(name) if asked.len() <= MAX_DEPENDENCIES => {
                    add_dependency(artifacts, request, choice, &need, name).await?
                }
                _ => Some("name it too".to_owned()),
            };
            warnings.extend(advice.map(|advice| need.warning(&advice)));
        }
    }
    Ok(warnings)
}

async fn read_dependencies(
    reader: &ArtifactReader,
    model: &Artifact,
    warnings: &mut Vec<String>,
) -> Vec<ModelDependency> {
    let mut needs = ModelNeeds::new(&model.name);
    for file in &model.files {
        if file.missing.is_none() && is_configuration(&model.name, &file.name) {
            match reader.read_file(model, file, MAX_CONFIGURATION_BYTES).await {
                Ok(bytes) => needs.read(&file.name, &bytes),
                Err(error) => {
                    tracing::debug!(%error, "a configuration cannot be read");
                    warnings.push(unreadable_warning(&model.name, &file.name));
                }
            }
        }
    }
    needs.finish()
}

/// Adds the dependency `name` to the export if the request has `with_needed`. Returns advice for the operator if the dependency is left
/// out.
async fn add_dependency(
    artifacts: &Artifacts,
    request: &ExportRequest,
    choice: &mut ExportChoice,
    need: &ModelDependency,
    name: &ArtifactName,
) -> Result<Option<String>, KeepError> {
    let alone = ExportRequest {
        names: vec![name.to_string()],
        partial: request.partial,
        kept: request.kept,
        ..ExportRequest::default()
    };
    let is_required = request.with_needed && !request.partial;
    let mut found = match choose(artifacts, &alone).await {
        Ok(found) => found,
        Err(KeepError::NotFound(_) | KeepError::Conflict(_)) => {
            let advice = if request.kept {
                "the node does not keep all of it, so warm or import it with --keep"
            } else {
                "the node lacks all or some of it, so warm or import it, and then export with --with-needed"
            };
            return if is_required {
                Err(KeepError::Conflict(need.warning(advice)))
            } else {
                Ok(Some(advice.to_owned()))
            };
        }
        Err(error) if is_required => return Err(error),
        Err(error) => return Ok(Some(error.to_string())),
    };
    found.sources.retain(|artifact| !is_included(choice, &artifact.versioned_name()));
    if !request.with_needed {
        let has_travelled = |artifact: &Artifact| {
            let name = artifact.versioned_name().to_string();
            request.since.iter().any(|file| file.artifact.eq_ignore_ascii_case(&name))
        };
        let stays = !found.sources.iter().all(has_travelled);
        return Ok(stays.then(|| "name it too, or add --with-needed".to_owned()));
    }
    choice.sources.extend(found.sources);
    choice.left_out.extend(found.left_out);
    choice.missing_members.extend(found.missing_members);
    check_size(&choice.sources).map(|()| None)
}

/// Whether the export already includes an artifact that matches `name`.
fn is_included(choice: &ExportChoice, name: &ArtifactName) -> bool {
    choice.sources.iter().any(|artifact| {
        let is_fallback =
            name.version.as_ref().is_some_and(|tag| artifact.fallback_for.contains(tag));
        artifact.name.kind == name.kind
            && name.selects(&artifact.name.repository)
            && (is_fallback || artifact.has_version(name.version.as_deref()))
    })
}
