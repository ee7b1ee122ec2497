//! The `tag` command, which points a branch or tag at a kept version of a model or an image, or at an own version of npm.
use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use straightway_ledger::{Action, Hold, HoldEnd, Item, ItemId, Ledger, Precondition, TagChanges};
use straightway_mirrors::record::{LabelEdit, RecordReason};
use straightway_mirrors::{ArtifactName, HubRequest};
use straightway_proxy::clock::now_ms;

use super::labels::LabelEditor;
use super::records::{LedgerAdditions, paths_of};
use crate::error::KeepError;
use crate::keep::{Keeps, hold_for_tag, resolve};
use crate::ledger::{Requester, SiteLedger};
use crate::proxy_slot::ProxySlot;
use crate::search::{Finder, no_match_text};
use crate::stored::Artifact;

/// Maximum length of a tag, as in the OCI distribution specification.
const MAX_TAG_BYTES: usize = 128;

/// The body of `POST /api/tags`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TagRequest {
    /// The model or image, with a commit, a digest or another tag.
    pub name: String,
    /// The branch or tag to set.
    pub tag: String,
}

/// The result of setting a tag.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TagReport {
    /// The tagged version, with its whole commit or digest.
    pub name: String,
    /// The branch or tag that was set.
    pub tag: String,
    /// When the version's keep ends, in milliseconds since the Unix epoch. `None` means never.
    pub kept_until_ms: Option<u64>,
    /// Says which clients do not get the version at once.
    pub warnings: Vec<String>,
    /// The tag's move, if it led to another version.
    #[serde(flatten)]
    pub tags: TagChanges,
}

/// Runs `tag`.
#[derive(Debug)]
pub struct Tagger {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    finder: Arc<Finder>,
    labels: LabelEditor,
}

impl Tagger {
    pub(crate) fn new(keeps: &Keeps, finder: &Arc<Finder>) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            finder: finder.clone(),
            labels: LabelEditor::new(keeps),
        }
    }

    /// Points `tag` at the version `name`, at each mirror that keeps it. The tag gets a hold that ends with the version's keep, so that the
    /// version does not depend on its other tags.
    ///
    /// # Errors
    /// [`KeepError::Invalid`] for a bad name or tag, [`KeepError::NotFound`] unless the version is kept, [`KeepError::Conflict`] if clients
    /// would not get it, or an error from the cache or cluster.
    ///
    /// # Cancel safety
    /// The tag is set completely or not at all.
    #[inline(never)]
    pub fn tag<'a>(
        &'a self,
        name: &'a ArtifactName,
        tag: &'a str,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<TagReport, KeepError>> {
        Box::pin(async move {
            if name.kind.family().has_labels() {
                return self.tag_package(name, tag, requester).await;
            }
            check_arguments(name, tag).map_err(KeepError::Invalid)?;
            self.ledger.require_current().await?;
            let name = self.finder.expand_revision(name).await?;
            let (artifacts, _) = self.finder.find(&name).await?;
            if artifacts.is_empty() {
                return Err(KeepError::NotFound(no_match_text(&name)));
            }
            // An image is listed once for each of its tags.
            let versions: BTreeMap<_, _> = artifacts
                .iter()
                .filter_map(|artifact| Some((artifact.item_id()?, artifact)))
                .collect();
            let time_ms = now_ms();
            let mut additions = LedgerAdditions::default();
            let mut report = TagReport { tag: tag.to_owned(), ..TagReport::default() };
            for (id, artifact) in versions {
                let Some((item, hold)) = kept_item(&self.ledger.read(), &id, artifact)? else {
                    continue;
                };
                let mut record = item.records().next().ok_or_else(|| {
                    KeepError::Conflict(format!(
                        "{id} has no list of its files yet; run warm --keep for it again"
                    ))
                })?;
                record.tags = [tag.to_owned()].into();
                record.is_retagged = true;
                let host = item.files().next().map_or("", |file| file.host_and_path().0);
                let tag_paths = paths_of(&artifact.route, host, &record, |_| false);
                let resolved_paths = resolve(None, &self.proxy.routes(), &[tag_paths]).await;
                let files = resolved_paths.into_iter().flat_map(|paths| paths.files.into_values());
                let addition = additions.add_record(
                    &self.ledger.read(),
                    &artifact.route,
                    record,
                    RecordReason::Kept,
                );
                addition.files =
                    files.filter(|file| item.files().all(|old| old.key != file.key)).collect();
                addition.hold = Some(hold_for_tag(&name, tag, &hold, time_ms));
                report.name = hold.name.to_string();
                if !artifact.route.settings.offline && !item.is_own() {
                    report.warnings = vec![format!(
                        "this mirror is online, so {tag} still follows the service if that has it too; have clients ask for a tag that the service lacks, or set offline = true"
                    )];
                }
                if let HoldEnd::At { time_ms: end_ms, .. } = hold.end {
                    report.kept_until_ms = Some(end_ms);
                }
                additions.preconditions.push(Precondition::Hold(id, hold.owner));
            }
            if additions.entries.is_empty() {
                return Err(KeepError::NotFound(format!(
                    "{name} is not kept, so it gets no tag; first run: straightway warm --keep forever {name}"
                )));
            }
            let command = additions.into_command();
            report.tags = self.ledger.read().tag_changes(&command);
            self.ledger.commit(requester.stamp(time_ms), Action::Commit(None, command)).await?;
            Ok(report)
        })
    }

    async fn tag_package(
        &self,
        name: &ArtifactName,
        tag: &str,
        requester: &Requester,
    ) -> Result<TagReport, KeepError> {
        let Some(version) = name.version.clone() else {
            return Err(KeepError::Invalid(no_version_text(name)));
        };
        self.ledger.require_current().await?;
        let (mut artifacts, _) = self.finder.find(name).await?;
        artifacts.retain(|it| it.is_own() && it.revision.as_ref() == Some(&version));
        let Some(id) = artifacts.first().and_then(Artifact::item_id) else {
            return Err(KeepError::Invalid(format!(
                "{name} is no own version, and the service decides on the tags of its packages; ls {} shows the versions",
                ArtifactName { version: None, ..name.clone() }
            )));
        };
        let routes: Vec<_> = artifacts.iter().map(|artifact| artifact.route.clone()).collect();
        let edit = LabelEdit::SetTag { tag: tag.to_owned(), version };
        let tags = self.labels.edit(&routes, &name.repository, &edit, requester).await?;
        let ledger = self.ledger.read();
        let kept_until_ms =
            match ledger.item(&id).into_iter().flat_map(Item::holds).map(|it| it.end).max() {
                Some(HoldEnd::At { time_ms, .. }) => Some(time_ms),
                Some(_) => None,
                None => Some(now_ms()),
            };
        let name = name.to_string();
        Ok(TagReport { name, tag: tag.to_owned(), kept_until_ms, warnings: Vec::new(), tags })
    }
}

fn check_arguments(name: &ArtifactName, tag: &str) -> Result<(), String> {
    let Some(kind) = name.kind.record_kind().filter(|_| name.kind.family().has_movable_tags())
    else {
        return Err(format!(
            "{name} gets no tag, because it is no model, image or own package of npm"
        ));
    };
    if name.version.is_none() {
        return Err(no_version_text(name));
    }
    let is_well_formed = tag.len() <= MAX_TAG_BYTES
        && tag.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte))
        && !tag.starts_with(['.', '-'])
        && !tag.contains("..")
        && kind.rules().is_tag(tag);
    if !is_well_formed {
        return Err(format!(
            "that is no valid tag; write one such as main or v1.2, without the name, the commit or the digest, in up to {MAX_TAG_BYTES} letters, digits and . _ -"
        ));
    }
    if tag == HubRequest::HEAD || tag.starts_with("sha256-") {
        return Err(
            "HEAD stands for main, and tags with sha256- for signatures; choose another tag"
                .to_owned(),
        );
    }
    Ok(())
}

fn no_version_text(name: &ArtifactName) -> String {
    format!("write {name}@VERSION; ls {name} shows the versions")
}

/// Returns the item of a version with its longest hold, or `None` if it is not kept. Fails if clients would not get it by a tag.
fn kept_item(
    ledger: &Ledger,
    id: &ItemId,
    artifact: &Artifact,
) -> Result<Option<(Item, Hold)>, KeepError> {
    let Some(item) = ledger.item(id) else { return Ok(None) };
    let Some(hold) = item.holds().max_by_key(|hold| hold.end) else { return Ok(None) };
    let obstacle = if !item.is_own() && id.repository().is_some_and(|name| ledger.is_own_name(name))
    {
        "an own version of that name hides it; remove the own versions first"
    } else if artifact.has_all_parts() {
        return Ok(Some((item.clone(), hold.clone())));
    } else {
        "it lacks files; run verify for it first"
    };
    Err(KeepError::Conflict(format!("{} gets no tag, because {obstacle}", hold.name)))
}
