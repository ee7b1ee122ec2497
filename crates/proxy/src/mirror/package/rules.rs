//! Applies the rules for versions to the pages and files of packages. A denial by the path alone has been applied before.
//!
//! Clients try no other version after a 403, so the page has to steer them. Lock files skip the page, so each file is judged too. Pages
//! are stored whole, and are filtered last, whether they come from the service, from records or from a substitute.
mod dates;
mod files;
mod lists;
mod pages;

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::Response;
use http::header::{AUTHORIZATION, CONTENT_TYPE, ETAG};
use straightway_mirrors::record::RecordReason;
use straightway_mirrors::{
    PackageKind, PathRole, Preset, ReleaseRules, ReleaseTable, RequestedArtifact, Resource,
    StorageForm, UpstreamLocation,
};

use self::dates::copy_of;
use self::lists::version_list;
use super::indexes::PackageIndexes;
use super::made_pages::FilteredPages;
use crate::bounded_table::BoundedTable;
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::mirror::entries::fields::forbid_storing;
use crate::mirror::entries::{MirrorReader, MirrorResult, RecordReader, StepSource};
use crate::mirror::kept::OwnNames;
use crate::mirror::lookup::locate;
use crate::mirror::responses::{ResponseDependencies, as_client, local_response, refuse};
use crate::mirror::server_handle::{ServerHandle, Stage};
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::route::{LocatedResource, MirrorRouting, PackageRules, spelling};

/// Judges versions for all routes, and remembers the results.
#[derive(Debug)]
pub(crate) struct VersionRules {
    indexes: Arc<PackageIndexes>,
    own_names: OwnNames,
    server: ServerHandle,
    filtered: FilteredPages,
    /// The versions and files that `min_age` allows, so that a hit reads no page.
    old_enough: BoundedTable<(), 65_536>,
}

/// A request for a package of which the rules may refuse versions.
struct RuledRequest<'a> {
    state: &'a VersionRules,
    client: &'a Arc<ProxyRequest>,
    preset: &'static dyn Preset,
    kind: &'static dyn PackageKind,
    releases: &'static dyn ReleaseRules,
    source: &'a StepSource,
    place: &'a UpstreamLocation,
    subject: &'a RequestedArtifact,
    rules: PackageRules<'a>,
}

impl VersionRules {
    pub(super) fn new(
        indexes: Arc<PackageIndexes>,
        own_names: OwnNames,
        server: ServerHandle,
    ) -> Self {
        Self {
            indexes,
            own_names,
            server,
            filtered: FilteredPages::new(),
            old_enough: BoundedTable::default(),
        }
    }

    /// Answers a request at a route that [filters versions](crate::Route::filters_versions).
    pub(crate) fn serve_filtered<'a>(
        &'a self,
        client: &'a Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        source: StepSource,
    ) -> BoxFuture<'a, MirrorResult> {
        Box::pin(async move {
            let routing = locate(client);
            let place = if let MirrorRouting::Cached(located) = &routing {
                located.place.clone()
            } else {
                let path = spelling::path(as_client(client, "").path).into_owned();
                UpstreamLocation { host: None, path, query: None }
            };
            if matches!(routing, MirrorRouting::Forwarded)
                && let Some(message) =
                    client.route.refusal_of_unjudged(&client.original.path_and_query)
                && !self.own_names.is_about_own_name(client).await
            {
                return refuse(client, &message);
            }
            // `npm dist-tag add` changes nothing if the tag seems to be set already.
            let is_reader = !client.headers.contains_key(AUTHORIZATION);
            let has_dates = preset.family().release_rules().is_some_and(ReleaseRules::has_dates);
            let subject = match version_list(preset, &place) {
                Some(list) => {
                    Some(RequestedArtifact { repository: list.package, version: None, file: None })
                }
                None if has_dates => preset.subject(&place),
                // The path of a file has been judged, and nothing else can refuse it.
                None => None,
            };
            let ruled = subject
                .as_ref()
                .and_then(|it| RuledRequest::new(self, client, &source, &place, it));
            match (ruled, routing) {
                (Some(ruled), MirrorRouting::Cached(located)) => ruled.answer(&located).await,
                (Some(ruled), MirrorRouting::Forwarded)
                    if ruled.role(false).lists_tags && is_reader =>
                {
                    ruled.answer_tags().await
                }
                _ => self.server.serve_from(Stage::Routing(source.clone()), client, preset).await,
            }
        })
    }

    /// Whether `min_age` lets the node fetch the file at `place` ahead of a client. This also fetches its date.
    pub(super) async fn is_old_enough(
        &self,
        request: &Arc<ProxyRequest>,
        place: &UpstreamLocation,
    ) -> bool {
        let preset = request.preset().filter(|_| request.route.filters_versions());
        let Some(subject) = preset.and_then(|preset| preset.subject(place)) else { return true };
        match RuledRequest::new(self, request, &StepSource::Cache, place, &subject) {
            Some(ruled) => {
                let entry = ruled.role(false).entry;
                ruled
                    .refusal_of(subject.version.as_deref(), entry.as_deref())
                    .boxed()
                    .await
                    .is_none()
            }
            None => true,
        }
    }
}

impl<'a> RuledRequest<'a> {
    /// Returns `None` if no rule concerns the package's versions.
    fn new(
        state: &'a VersionRules,
        client: &'a Arc<ProxyRequest>,
        source: &'a StepSource,
        place: &'a UpstreamLocation,
        subject: &'a RequestedArtifact,
    ) -> Option<Self> {
        let preset = client.preset()?;
        let kind = preset.family().package()?;
        let releases = kind.release_rules()?;
        let rules = client.route.rules_of(&subject.repository).filter(PackageRules::may_refuse)?;
        Some(Self { state, client, preset, kind, releases, source, place, subject, rules })
    }

    async fn answer(&self, located: &LocatedResource) -> MirrorResult {
        if let Some(list) = version_list(self.preset, self.place)
            && list.path != self.place.path
        {
            return self.answer_from_list(&list).boxed().await;
        }
        let Resource { form, accept, .. } = located.resource;
        let is_document = matches!(form, StorageForm::Document(_));
        let version = self.subject.version.as_deref();
        let role = self.role(is_document);
        if (!is_document || role.entry.is_some())
            && let Some(refusal) = self.refusal_of(version, role.entry.as_deref()).boxed().await
        {
            return refusal;
        }
        if role.may_be_file
            && let Some(message) = self.rules.refusal_of_unknown_version()
        {
            return refuse(self.client, &message);
        }
        let mut response = self.unfiltered(self.client).await?;
        if !is_document
            || version.is_some()
            || !matches!(response.head.status().as_u16(), 200 | 304)
        {
            return Ok(response);
        }
        // Without the body, a dry run cannot tell the `ETag` that clients get.
        if self.is_dry_run() {
            response.head.headers_mut().remove(ETAG);
            return Ok(response);
        }
        match &role.tag {
            Some(tag) => match self.instead_of_tag(tag, copy_of(&response)).boxed().await {
                Some(answer) => answer,
                None => Ok(response),
            },
            None => self.filter(response, accept).boxed().await,
        }
    }

    /// Answers for `NAME/TAG` if the service's version for it is refused.
    async fn instead_of_tag(&self, tag: &str, copy: Option<ProxyResponse>) -> Option<MirrorResult> {
        let list =
            match self.read_list(self.client, &self.place.path, self.reopen(copy).await).await {
                Ok(list) => list,
                Err(failure) => return Some(*failure),
            };
        let version = Some(list.only_version.as_deref()?);
        let refusal = self.refusal_of(version, version).await?;
        let older = async {
            let list = self.filtered_list().await.ok()?;
            let path = format!("{}/{}", self.package_path(), list.tagged(tag)?);
            let version =
                list.tagged(tag).filter(|it| it.starts_with(|c: char| c.is_ascii_digit()));
            let request = version.and(self.request_for(&path, ""))?;
            let mut response = self
                .state
                .server
                .serve_from(Stage::Rules(StepSource::Cache), &request, self.preset)
                .await
                .ok()?;
            ResponseDependencies::prevent_reuse(&mut response);
            response.head.status().is_success().then_some(response)
        };
        Some(older.await.map_or(refusal, Ok))
    }

    /// Answers for npm's `dist-tags` with those of the filtered page.
    async fn answer_tags(&self) -> MirrorResult {
        if self.is_dry_run() {
            return self.unfiltered(self.client).await;
        }
        let list = match self.filtered_list().await {
            Ok(list) => list,
            Err(failure) => return *failure,
        };
        let mut response = Response::new(list.tags().collect::<serde_json::Value>().to_string());
        response
            .headers_mut()
            .insert(CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
        forbid_storing(response.headers_mut());
        Ok(local_response(self.client, self.preset, response, Reason::OwnAnswer))
    }

    /// Reads an npm package's document as clients get it.
    async fn filtered_list(&self) -> Result<Arc<ReleaseTable>, Box<MirrorResult>> {
        let request = self.request_for(&self.package_path(), "");
        let request = request.ok_or_else(|| Box::new(Err(ProxyError::NotStored)))?;
        let page = self
            .state
            .server
            .serve_from(Stage::Rules(StepSource::Cache), &request, self.preset)
            .await;
        self.read_list(self.client, &self.package_path(), page).await
    }

    fn role(&self, is_document: bool) -> PathRole {
        self.releases.role_of(&self.place.path, self.subject, is_document)
    }

    /// The path of the package's page below an index.
    fn package_path(&self) -> String {
        self.kind.page_of(&self.subject.repository).map_or_default(|page| page.path)
    }

    fn unfiltered<'b>(&'b self, request: &'b Arc<ProxyRequest>) -> BoxFuture<'b, MirrorResult> {
        self.state
            .server
            .serve_from(Stage::Routing(self.source.clone()), request, self.preset)
            .boxed()
    }

    fn is_dry_run(&self) -> bool {
        matches!(self.source, StepSource::DryRun(_))
    }

    /// Reads what is stored for the client.
    fn reader(&self) -> MirrorReader<'a> {
        MirrorReader::at_origin(
            &self.state.indexes.entries,
            self.client,
            self.client.headers.get(AUTHORIZATION),
            &StepSource::Cache,
        )
    }

    /// The entries that `min_age` spares, because an operator has chosen them. An own version is an imported one.
    fn spared_entries<'r>(&self, records: Option<&'r RecordReader<'_>>) -> Vec<&'r str> {
        let all = records.into_iter().flat_map(RecordReader::all);
        let spared = all.filter(|record| record.is_kept || record.reason == RecordReason::Imported);
        spared.flat_map(|record| self.releases.entries_of(&record.artifact)).collect()
    }
}
