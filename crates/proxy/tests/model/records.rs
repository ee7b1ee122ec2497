//! [`NoRecords`]: the ledger of a node that keeps nothing. A proxy without any ledger cannot tell whether a package has a record.
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_mirrors::ArtifactName;
use straightway_proxy::route::MirrorKeys;
use straightway_proxy::{
    ChangeSnapshot, Ownership, RecordSource, RepositoryRecords, Revocation, Route, WithdrawalChange,
};

#[derive(Debug)]
pub(crate) struct NoRecords;

impl RecordSource for NoRecords {
    fn mirror_keys(&self, routes: &[&Route]) -> Vec<Option<MirrorKeys>> {
        routes.iter().map(|_| None).collect()
    }

    fn watch_changes(&self) -> Option<ChangeSnapshot> {
        None
    }

    fn has_records(&self) -> bool {
        false
    }

    fn may_have_own_names(&self) -> bool {
        false
    }

    fn ownership<'a>(&'a self, _: &'a ArtifactName, _: &'a Route) -> BoxFuture<'a, Ownership> {
        Box::pin(ready(Ownership::Service))
    }

    fn belongs_to_route(&self, _: &str, _: &Route) -> bool {
        false
    }

    fn is_held(&self, _: &str) -> bool {
        false
    }

    fn has_own_file_at(&self, _: &str) -> bool {
        false
    }

    fn records<'a>(&'a self, _: &'a ArtifactName) -> BoxFuture<'a, Option<Arc<RepositoryRecords>>> {
        Box::pin(ready(None))
    }

    fn versions_with_alias(&self, _: &ArtifactName, _: &str) -> Vec<(String, String)> {
        Vec::new()
    }

    fn tags(
        self: Arc<Self>,
        _: ArtifactName,
        _: String,
        _: Vec<String>,
    ) -> BoxFuture<'static, Option<BTreeMap<String, String>>> {
        Box::pin(ready(None))
    }

    fn are_stored<'a>(&'a self, urls: &'a [String]) -> BoxFuture<'a, Vec<bool>> {
        Box::pin(ready(vec![false; urls.len()]))
    }

    fn revoke(&self, _: &Revocation) -> BoxFuture<'_, bool> {
        Box::pin(ready(true))
    }

    fn note_withdrawals(
        self: Arc<Self>,
        _: Arc<Route>,
        _: Vec<WithdrawalChange>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }
}
