//! Finds the repositories that exported models depend on, and either adds them to the export or warns about them.
use std::collections::BTreeSet;

use straightway_mirrors::ArtifactName;

use super::{ExportRequest, ExportSelection, Exporter, check_size};
use crate::error::KeepError;
use crate::hub::needs::{
    DependencyCollector, MAX_CONFIGURATION_BYTES, MAX_DEPENDENCIES, ModelDependency,
    is_configuration, unreadable_warning,
};
use crate::stored::Artifact;
use crate::stored::reader::StoredReader;

/// Finds the dependencies of the selected models, and adds them recursively if the request has `with_needed`. Returns warnings about
/// dependencies that are left out.
pub(super) async fn follow_dependencies(
    exporter: &Exporter,
    reader: &StoredReader,
    request: &ExportRequest,
    selection: &mut ExportSelection,
) -> Result<Vec<String>, KeepError> {
    let mut warnings = Vec::new();
    let mut seen_names = BTreeSet::new();
    let mut index = 0;
    while let Some(model) = selection.artifacts.get(index) {
        index += 1;
        let dependencies = read_dependencies(reader, model, &mut warnings).await;
        for dependency in dependencies {
            let advice = match &dependency.name {
                Some(name)
                    if is_included(selection, name) || !seen_names.insert(name.to_string()) =>
                {
                    None
                }
                Some(name) if seen_names.len() <= MAX_DEPENDENCIES => {
                    add_dependency(exporter, request, selection, &dependency, name).await?
                }
                _ => Some("name it too".to_owned()),
            };
            warnings.extend(advice.map(|advice| dependency.warning(&advice)));
        }
    }
    Ok(warnings)
}

async fn read_dependencies(
    reader: &StoredReader,
    model: &Artifact,
    warnings: &mut Vec<String>,
) -> Vec<ModelDependency> {
    let mut dependencies = DependencyCollector::new(&model.name);
    for file in &model.files {
        if file.missing.is_none() && is_configuration(&model.name, &file.name) {
            match reader.read_file(model, file, MAX_CONFIGURATION_BYTES).await {
                Ok(bytes) => dependencies.read(&file.name, &bytes),
                Err(error) => {
                    tracing::debug!(%error, "a configuration cannot be read");
                    warnings.push(unreadable_warning(&model.name, &file.name));
                }
            }
        }
    }
    dependencies.finish()
}

/// Adds the dependency `name` to the export if the request has `with_needed`. Returns advice for the operator if the dependency is left
/// out.
async fn add_dependency(
    exporter: &Exporter,
    request: &ExportRequest,
    selection: &mut ExportSelection,
    dependency: &ModelDependency,
    name: &ArtifactName,
) -> Result<Option<String>, KeepError> {
    let dependency_request = ExportRequest {
        names: vec![name.to_string()],
        partial: request.partial,
        kept: request.kept,
        ..ExportRequest::default()
    };
    let is_required = request.with_needed && !request.partial;
    let mut additions = match exporter.select_artifacts(&dependency_request).await {
        Ok(additions) => additions,
        Err(KeepError::NotFound(_) | KeepError::Conflict(_)) => {
            let advice = if request.kept {
                "the node does not keep all of it, so warm or import it with --keep"
            } else {
                "the node lacks all or some of it, so warm or import it, and then export with --with-needed"
            };
            return if is_required {
                Err(KeepError::Conflict(dependency.warning(advice)))
            } else {
                Ok(Some(advice.to_owned()))
            };
        }
        Err(error) if is_required => return Err(error),
        Err(error) => return Ok(Some(error.to_string())),
    };
    additions.artifacts.retain(|artifact| !is_included(selection, &artifact.versioned_name()));
    if !request.with_needed {
        let was_exported = |artifact: &Artifact| {
            let name = artifact.versioned_name().to_string();
            request.since.iter().any(|file| file.artifact.eq_ignore_ascii_case(&name))
        };
        let is_omitted = !additions.artifacts.iter().all(was_exported);
        return Ok(is_omitted.then(|| "name it too, or add --with-needed".to_owned()));
    }
    selection.artifacts.extend(additions.artifacts);
    selection.omitted_names.extend(additions.omitted_names);
    selection.missing_members.extend(additions.missing_members);
    check_size(request, &selection.artifacts).map(|()| None)
}

/// Whether the export already includes an artifact that matches `name`.
fn is_included(selection: &ExportSelection, name: &ArtifactName) -> bool {
    selection.artifacts.iter().any(|artifact| {
        let is_fallback =
            name.version.as_ref().is_some_and(|tag| artifact.fallback_for.contains(tag));
        artifact.name.kind == name.kind
            && name.selects(&artifact.name.repository)
            && (is_fallback || artifact.has_version(name.version.as_deref()))
    })
}
