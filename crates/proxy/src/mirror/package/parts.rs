//! [`Packages`]: the parts that serve all kinds of package.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::Method;
use straightway_mirrors::{IndexRelations, Preset};

use super::fetch_ahead::{InstallPrefetcher, is_observed};
use super::indexes::PackageIndexes;
use super::installs::Installs;
use super::pages::PageCaches;
use super::release_tables::ReleaseTables;
use super::rules::VersionRules;
use super::version_documents::VersionDocuments;
use crate::mirror::entries::{MirrorEntries, MirrorResult};
use crate::mirror::kept::OwnNames;
use crate::mirror::server_handle::ServerHandle;
use crate::request::ProxyRequest;
use crate::route::LocatedResource;
use crate::shared::background::BackgroundTasks;

/// The parts of the packages' family, each with its own tables.
#[derive(Debug)]
pub(crate) struct Packages {
    pub(crate) indexes: Arc<PackageIndexes>,
    pub(crate) installs: Arc<InstallPrefetcher>,
    pub(crate) rules: Arc<VersionRules>,
    pub(crate) pages: Arc<PageCaches>,
    pub(crate) version_documents: VersionDocuments,
}

impl Packages {
    /// `tasks` runs the requests that no client waits for.
    pub(crate) fn new(
        entries: Arc<MirrorEntries>,
        own_names: OwnNames,
        server: ServerHandle,
        tasks: BackgroundTasks,
    ) -> Self {
        let tables = Arc::new(ReleaseTables::default());
        let indexes = Arc::new(PackageIndexes::new(entries, server.clone(), tables.clone()));
        let rules = Arc::new(VersionRules::new(indexes.clone(), own_names, server));
        let installs = Arc::new(InstallPrefetcher {
            indexes: indexes.clone(),
            rules: rules.clone(),
            installs: Installs::default(),
            tasks,
        });
        Self {
            indexes,
            installs,
            rules,
            pages: Arc::new(PageCaches::new(tables)),
            version_documents: VersionDocuments::new(),
        }
    }

    /// Answers a request for a package index or for a file listed in an index.
    pub(crate) fn serve_with_index<'a>(
        &'a self,
        client_request: &'a Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        located: LocatedResource,
        ties: IndexRelations,
    ) -> BoxFuture<'a, MirrorResult> {
        if let Some((folder, _)) = located.place.path.rsplit_once('/')
            && let Some(format) = preset.repodata_format(folder)
        {
            return Box::pin(self.indexes.redirect_to_base_url(client_request, preset, format));
        }
        match preset.repodata_format(&located.place.path) {
            Some(format) if client_request.method == Method::GET => {
                Box::pin(self.indexes.serve_repodata(client_request, preset, located, ties, format))
            }
            _ if is_observed(client_request) => {
                Box::pin(self.installs.serve_and_fetch_ahead(client_request, preset, located, ties))
            }
            _ => self.indexes.serve_tracked(client_request, preset, located, ties),
        }
    }
}
