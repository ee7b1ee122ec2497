//! Handles `GET /api/choices`, from which `warm --keep` learns the files that it carries over to the next version of a branch or tag,
//! and `POST /api/choices`.
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{Item, Ledger, MirrorId, RepositoryId};
use straightway_mirrors::record::RecordReason;
use straightway_mirrors::{ArtifactName, Family};
use straightway_proxy::transfer::BundleOperator;

use super::records::{LedgerAdditions, RecordWriter, paths_of};
use crate::error::KeepError;
use crate::keep::messages::{ChoiceQuery, KeptChoice};
use crate::keep::{Keeps, resolve};
use crate::ledger::{Requester, SiteLedger, mirror_of, tag_owner};
use crate::proxy_slot::ProxySlot;

/// Serves `/api/choices`: the files of a version that are wanted.
#[derive(Debug)]
pub struct Choices {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    records: Arc<RecordWriter>,
}

impl Choices {
    pub(crate) fn new(keeps: &Keeps, records: &Arc<RecordWriter>) -> Self {
        Self { ledger: keeps.ledger.clone(), proxy: keeps.proxy.clone(), records: records.clone() }
    }

    /// Lists the files that are kept for a branch of a model or a tag of an image.
    ///
    /// # Errors
    /// The name is not that of a model or an image, or this member's ledger is out of date.
    pub async fn kept_choices(&self, query: ChoiceQuery) -> Result<Vec<KeptChoice>, KeepError> {
        let name =
            query.name.parse::<ArtifactName>().ok().filter(|name| !name.kind.family().is_package());
        let name = name
            .ok_or_else(|| KeepError::Invalid("give a model or an image as ?name=".to_owned()))?;
        self.ledger.require_current().await?;
        let path = if query.path.is_empty() { name.kind.about().path } else { &query.path };
        let routes = self.proxy.routes();
        let mirror =
            routes.choose(&query.host, path).ok().flatten().and_then(|route| mirror_of(route));
        Ok(mirror.map_or_default(|mirror| choices_at(&self.ledger.read(), &mirror, &name)))
    }

    /// Handles `POST /api/choices`. For each model in `names`, marks the files that are neither stored nor kept as deliberately omitted, so
    /// that the model counts as complete.
    ///
    /// # Errors
    /// A cache cannot be read, or the ledger cannot take a change now.
    #[inline(never)]
    pub fn mark_omitted_files<'a>(
        &'a self,
        operator: &'a BundleOperator,
        names: Vec<ArtifactName>,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<(), KeepError>> {
        Box::pin(async move {
            self.ledger.require_current().await?;
            let since = self.ledger.read().last_change_number();
            let records = self.records.build_records(operator, names, &BTreeSet::new()).await?;
            let wanted_paths: Vec<_> = records
                .iter()
                .map(|(route, record)| {
                    paths_of(route, &operator.host, record, |file| !file.is_omitted)
                })
                .collect();
            let resolved_paths = resolve(None, &self.proxy.routes(), &wanted_paths).await;
            let mut additions = LedgerAdditions::default();
            for ((route, record), paths) in records.into_iter().zip(resolved_paths) {
                additions
                    .add_record(&self.ledger.read(), &route, record, RecordReason::Chosen)
                    .files = paths.files.into_values().collect();
            }
            self.records.commit_records(additions, since, requester).await
        })
    }
}

/// Returns the choices of the tag's newest kept version, and of the newest one that was kept by the tag's name. They differ if an import or
/// the keep of an exact version has moved the tag, because these carry nothing over.
fn choices_at(ledger: &Ledger, mirror: &MirrorId, name: &ArtifactName) -> Vec<KeptChoice> {
    let tag = name.version.as_deref().or(name.kind.default_version()).unwrap_or_default();
    let mut kept = Vec::new();
    for spelling in
        [name.repository.clone()].into_iter().chain(name.kind.long_name(&name.repository))
    {
        let repository = RepositoryId::new(mirror.clone(), &spelling);
        for entry in ledger.tag(&repository, tag).filter(|entry| entry.signature.is_none()) {
            kept.extend(
                ledger
                    .item(&repository.version(entry.version.clone()))
                    .filter(|item| item.is_held()),
            );
        }
    }
    let owner = tag_owner(&name.to_string());
    let by_name = kept.iter().position(|item| item.holds().any(|hold| hold.owner == owner));
    let sources =
        kept.iter().enumerate().filter(|(index, _)| *index == 0 || Some(*index) == by_name);
    sources.filter_map(|(_, item)| choice_of(item, name.kind.family() == Family::Hub)).collect()
}

fn choice_of(item: &Item, is_model: bool) -> Option<KeptChoice> {
    let record = item.records().next()?;
    let files = if is_model {
        record.chosen_files().map(|file| file.name.clone()).collect()
    } else {
        // An image's record also has the platforms that clients have only pulled.
        item.files()
            .filter_map(|file| Some(file.url.rsplit_once("/blobs/")?.1.to_owned()))
            .collect()
    };
    let whole = is_model && record.files.iter().all(|file| !file.is_omitted);
    Some(KeptChoice { version: record.version, files, whole })
}
