//! The repositories of a model hub.
use std::collections::BTreeSet;

use http::Response;

use super::artifact::{ArtifactRecord, RecordedFile};
use super::names::{encoded_path, is_lower_hex, is_path, segment};
use super::rules::KindRules;
use crate::digest::Algorithm;
use crate::hub::{HubRepository, HubRequest, ListSearch};
use crate::hub_path::{COMMIT, is_repository};
use crate::preset::is_hex;

pub(super) struct Models;

impl KindRules for Models {
    fn name(&self) -> &'static str {
        "huggingface"
    }

    fn is_repository(&self, name: &str) -> bool {
        is_repository(name)
    }

    fn is_version(&self, version: &str) -> bool {
        is_lower_hex(version, 40)
    }

    fn is_tag(&self, tag: &str) -> bool {
        is_path(tag) && !is_hex(tag, 40)
    }

    fn may_have(&self, _record: &ArtifactRecord, file: &RecordedFile) -> bool {
        matches!(file.digest.algorithm(), Algorithm::Sha256 | Algorithm::GitSha1)
            && file.path.is_none()
    }

    fn algorithm(&self, stated: Option<Algorithm>) -> Algorithm {
        stated.filter(|own| *own == Algorithm::GitSha1).unwrap_or(Algorithm::Sha256)
    }

    fn path_of(&self, model: &ArtifactRecord, file: &RecordedFile) -> String {
        format!(
            "{}/resolve/{}/{}",
            model.repository,
            segment(&model.version),
            encoded_path(&file.name)
        )
    }

    fn name_fields(
        &self,
        model: &ArtifactRecord,
        file: &RecordedFile,
    ) -> Option<Vec<(&'static str, String)>> {
        Some(vec![
            (COMMIT, model.version.clone()),
            ("x-linked-etag", format!("\"{}\"", file.digest.hex())),
            ("x-linked-size", file.size.to_string()),
        ])
    }

    fn list_path(&self, model: &ArtifactRecord) -> Option<String> {
        Some(HubRepository::named(&model.repository).list_path(&model.version))
    }

    fn pointer_paths(&self, repository: &str, tag: &str) -> Vec<String> {
        let mut paths = HubRepository::named(repository).pointer_paths(&segment(tag));
        paths.retain(|path| !path.ends_with("/refs"));
        paths
    }
}

/// Answers as a hub at which the revision of the request is this commit. Files above `xet_from` bytes are listed for Xet.
pub fn hub_answer(
    model: &ArtifactRecord,
    request: &HubRequest,
    xet_from: Option<u64>,
) -> Response<String> {
    let mut search = ListSearch::new(request, &model.version);
    for folder in model.files.iter().flat_map(RecordedFile::folders).collect::<BTreeSet<_>>() {
        search.add_folder(folder);
    }
    for file in &model.files {
        let needs_xet = xet_from.is_some_and(|from| file.size > from);
        search.add_file(&file.name, file.size, &file.digest, needs_xet);
    }
    search.finish()
}
