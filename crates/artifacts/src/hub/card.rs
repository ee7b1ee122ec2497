//! [`ModelCard`]: the licence and the task of a model, from its record, its stored description or its `README.md`.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::Serialize;
use serde_json::Value;
use straightway_mirrors::record::{
    RecordKind, ServiceEntry, card_description, description_in, encoded_path,
};
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{
    BundleOperator, EntrySelector, ExpectedFile, HolderCall, HolderClient, TransferError,
    TransferMirror, collect,
};
use tokio::task::spawn_blocking;

use crate::stored::Artifact;
use crate::stored::reader::StoredReader;

const README: &str = "README.md";
/// Maximum size of a model description or `README.md` that is read.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
/// Maximum number of stored descriptions, files or branches to try when reading a model's card or checking whether the model is public.
const MAX_TRIES: usize = 4;
/// Maximum length of a field value in characters. Longer values are truncated.
const MAX_FIELD_CHARS: usize = 200;

/// A model's licence, task and library, as stated by its publisher.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct ModelCard {
    license: Option<String>,
    task: Option<String>,
    library: Option<String>,
}

impl ModelCard {
    /// Reads the card of a stored model, without contacting the origin. Content that was fetched with credentials is used only if
    /// `is_admin` is set. Returns `None` if the user may see nothing of this model.
    #[inline(never)]
    pub fn read<'a>(
        proxy: &'a Arc<Proxy>,
        operator: &'a BundleOperator,
        model: &'a Artifact,
        is_admin: bool,
    ) -> BoxFuture<'a, Option<Self>> {
        Box::pin(async move {
            let route = Some(model.route.name().to_string());
            let operator = BundleOperator { route, ..operator.clone() };
            let site = proxy.select_mirror(&operator, RecordKind::HuggingFace, None).ok()?;
            let holders = proxy.holders();
            let reader = StoredReader::new(proxy, &operator);
            if !is_admin && !is_public(&holders, &site, model).await {
                // Try the description even though the files are not public, because any client may read the description of a gated model.
                let card = card_from_descriptions(&holders, &site, model, false).await;
                if !has_public_readme(&holders, &site, model).await {
                    return card;
                }
                let readme_card =
                    card_from_readme(&reader, model).await.inspect_err(log_unreadable_card);
                return Some(card.unwrap_or_default().or(readme_card.unwrap_or_default()));
            }
            let recorded_description =
                model.records.iter().find_map(|record| record.description.as_ref());
            let mut card = recorded_description.map_or_default(Self::from_description);
            if !card.is_complete() {
                card = card.or(card_from_descriptions(&holders, &site, model, is_admin).await);
            }
            if !card.is_complete() {
                let readme_card =
                    card_from_readme(&reader, model).await.inspect_err(log_unreadable_card);
                card = card.or(readme_card.unwrap_or_default());
            }
            Some(card)
        })
    }

    fn from_description(description: &ServiceEntry) -> Self {
        let fields = Value::Object(description.fields());
        let field_value = |pointer: &str| join_truncated(field_strings(fields.pointer(pointer)));
        let tag_value = |prefix: &str| {
            join_truncated(
                field_strings(fields.get("tags")).filter_map(|tag| tag.strip_prefix(prefix)),
            )
        };
        let license = field_value("/cardData/license").or_else(|| tag_value("license:"));
        // The hub reports a licence that it does not recognize as `other`. Prefer `license_name` in that case.
        let is_unknown_license = license.as_deref().is_none_or(|name| name == "other");
        let task_pointers =
            ["/pipeline_tag", "/cardData/pipeline_tag", "/cardData/task_categories"];
        Self {
            license: field_value("/cardData/license_name")
                .filter(|_| is_unknown_license)
                .or(license),
            task: task_pointers
                .into_iter()
                .find_map(field_value)
                .or_else(|| tag_value("task_categories:")),
            library: field_value("/library_name").or_else(|| field_value("/cardData/library_name")),
        }
    }

    fn is_complete(&self) -> bool {
        self.license.is_some() && self.task.is_some()
    }

    fn or(self, other: Option<Self>) -> Self {
        let other = other.unwrap_or_default();
        Self {
            license: self.license.or(other.license),
            task: self.task.or(other.task),
            library: self.library.or(other.library),
        }
    }
}

/// Whether the model is public, that is, whether the cache would serve a file of this commit to a client without hub credentials.
async fn is_public(holders: &HolderClient, site: &TransferMirror, model: &Artifact) -> bool {
    let commit = model.revision.as_deref().unwrap_or_default();
    let paths: Vec<_> = model
        .files
        .iter()
        .filter(|file| file.stored_bytes > 0)
        .take(MAX_TRIES)
        .map(|file| {
            encoded_path(&format!("{}/resolve/{commit}/{}", model.name.repository, file.name))
        })
        .collect();
    for path in paths {
        let Ok(request) = site.request(&path, &EntrySelector::Name) else { continue };
        if matches!(holders.ask(&request, HolderCall::Read).await, Ok(Some(_))) {
            return true;
        }
    }
    false
}

/// Whether an anonymous client can get the model's `README.md` from the cache. Looks under the model's branches and tags for a `README.md`
/// with the same digest. Finding another public file there would prove nothing, because that file may be from an earlier commit.
async fn has_public_readme(
    holders: &HolderClient,
    site: &TransferMirror,
    model: &Artifact,
) -> bool {
    let readme = model.files.iter().find(|file| file.name == README);
    let Some(digest) = readme.and_then(|file| file.digest.as_ref()) else { return false };
    for pointer in model.pointers.iter().take(MAX_TRIES) {
        let path = encoded_path(&format!("{}/resolve/{pointer}/{README}", model.name.repository));
        let Ok(request) = site.request(&path, &EntrySelector::Name) else { continue };
        let file =
            Some(ExpectedFile { digest: Some(digest.to_string()), len: None, seen_at: None });
        let call = HolderCall::Check { file, is_use: false };
        if matches!(holders.ask(&request, call).await, Ok(Some(_))) {
            return true;
        }
    }
    false
}

/// Builds the card from the hub's stored API descriptions of this commit. Returns `None` if the user may read no such description.
async fn card_from_descriptions(
    holders: &HolderClient,
    site: &TransferMirror,
    model: &Artifact,
    is_admin: bool,
) -> Option<ModelCard> {
    let mut paths: Vec<_> = model.documents.iter().map(|document| document.path.clone()).collect();
    paths.retain(|path| is_description(path, &model.name.repository));
    paths.dedup();
    paths.truncate(MAX_TRIES);
    let mut card = None;
    for path in paths {
        let Ok(request) = site.request(&path, &EntrySelector::Any) else { continue };
        let call =
            if is_admin { HolderCall::ReadAny { file: None, skip: 0 } } else { HolderCall::Read };
        let body = holders
            .ask(&request, call)
            .await
            .inspect_err(|error| tracing::debug!(%error, "a description cannot be read"))
            .ok()
            .flatten();
        let Some(bytes) = collect(body, MAX_DOCUMENT_BYTES).await else { continue };
        let commit = model.revision.clone()?;
        let parse =
            move || description_in(&bytes, &commit).as_ref().map(ModelCard::from_description);
        if let Ok(Some(parsed_card)) = spawn_blocking(parse).await {
            card = Some(parsed_card.or(card));
        }
    }
    card
}

fn log_unreadable_card(error: &TransferError) {
    tracing::debug!(%error, "a model card cannot be read");
}

/// Builds the card from the model's `README.md`. Returns `None` if that file is not stored or has no valid metadata.
async fn card_from_readme(
    reader: &StoredReader,
    model: &Artifact,
) -> Result<Option<ModelCard>, TransferError> {
    let readme = model.files.iter().find(|file| file.name == README && file.missing.is_none());
    let Some(file) = readme else { return Ok(None) };
    let bytes = reader.read_file(model, file, MAX_DOCUMENT_BYTES).await?;
    let parse =
        move || card_description(&bytes).ok().flatten().as_ref().map(ModelCard::from_description);
    Ok(spawn_blocking(parse).await.ok().flatten())
}

/// Whether `path`, which must belong to `repository`, requests its description: `api/models/NAME` or `api/datasets/NAME`, with or without a
/// revision.
fn is_description(path: &str, repository: &str) -> bool {
    let repository_path = path.strip_prefix("api/models/").or_else(|| path.strip_prefix("api/"));
    let rest = repository_path.and_then(|repository_path| repository_path.get(repository.len()..));
    rest.is_some_and(|rest| !rest.starts_with('/') || rest.starts_with("/revision/"))
}

/// Returns the strings in a JSON field, which may be a single string or an array.
fn field_strings(value: Option<&Value>) -> impl Iterator<Item = &str> {
    let items = value.and_then(Value::as_array).into_iter().flatten();
    items.chain(value).filter_map(Value::as_str)
}

fn join_truncated<'a>(words: impl Iterator<Item = &'a str>) -> Option<String> {
    let text = words.collect::<Vec<_>>().join(", ");
    (!text.is_empty()).then(|| text.chars().take(MAX_FIELD_CHARS).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_licence_has_many_forms() {
        let long = "é".repeat(MAX_FIELD_CHARS);
        for (fields, expected) in [
            (json!({ "cardData": { "license": ["mit", 1, "isc"] } }), Some("mit, isc")),
            (json!({ "cardData": { "license": "other", "license_name": "acme" } }), Some("acme")),
            (json!({ "cardData": { "license": "mit", "license_name": "acme" } }), Some("mit")),
            (json!({ "cardData": 1, "tags": ["en", "license:mit"] }), Some("mit")),
            (json!({ "cardData": { "license": long.repeat(2) } }), Some(long.as_str())),
            (json!({ "cardData": { "license": {} }, "tags": null }), None),
        ] {
            let description = description_in(fields.to_string().as_bytes(), "").unwrap();
            assert_eq!(
                ModelCard::from_description(&description).license.as_deref(),
                expected,
                "{fields}"
            );
        }
    }

    #[test]
    fn a_list_is_no_description() {
        assert!(is_description("api/models/org/tree?blobs=true", "org/tree"));
        assert!(is_description("api/datasets/org/m/revision/main", "datasets/org/m"));
        assert!(!is_description("api/models/org/revision/tree/main", "org/revision"));
    }
}
