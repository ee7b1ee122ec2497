//! The operator's commands, as the admin listener runs them.
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri};
use serde_json::{Value, json};
use straightway_artifacts::bundle::BlobSource;
use straightway_artifacts::commands::{
    ExportRequest, ImportPurpose, ImportRequest, ImportRights, PreparedExport, PruneReport,
    PruneRequest, VerifyProgress, VerifyReport,
};
use straightway_artifacts::keep::messages::{
    ChoiceQuery, KeepRequest, KeepSummary, KeptChoice, LeaseRequest, LeaseResponse,
};
use straightway_artifacts::lock::IndexLocator;
use straightway_artifacts::warm::{
    INDEX_QUERY_PREFIX, KeepDuration, KeepListFuture, Keeper, MIRROR_PATH_HEADER,
    MIRROR_QUERY_PREFIX, NodeReply, Platform, Transport, WarmError, WarmObserver, WarmOptions,
    WarmRun, WarmTarget,
};
use straightway_artifacts::{KeepError, Requester, TagChanges};
use straightway_cache::Purge;
use straightway_mirrors::bundle::{EarlierFile, ImportMode};
use straightway_mirrors::lock::{LockFormat, LockedPackage};
use straightway_proxy::explain::EXPLAIN_HEADER;
use straightway_proxy::transfer::BundleOperator;
use tokio::sync::mpsc;

use super::blobs::{arriving, chunks};
use super::http::status;
use super::routes::NODE_HOST;
use super::start::Node;
use crate::cluster::link::COPIES;
use crate::scenario::transfer::Medium;
use crate::scenario::{Command, HoldTime, Target};
use crate::world::catalog::{Repository, Tag, Version};
use crate::world::service::OPERATOR_LOGIN;

pub(super) static OPERATOR: LazyLock<BundleOperator> =
    LazyLock::new(|| BundleOperator { host: NODE_HOST.to_owned(), ..BundleOperator::default() });
pub(super) static REQUESTER: Requester =
    Requester { token: None, client: Some(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7))) };

/// What a command has told its operator.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Outcome {
    /// With the versions that it has kept, and the replicas that it has reported for each.
    Done(BTreeMap<Version, usize>),
    /// `export --kept` has taken these versions, each with whether the bundle has all its files.
    Exported(BTreeMap<Version, bool>),
    /// The keeps did not fit, and the rest was done.
    NoRoom,
    /// It has failed, or its end is unknown.
    Failed(String),
}

impl Outcome {
    pub(crate) fn cut_off() -> Self {
        Self::Failed("it was cut off".to_owned())
    }
}

/// A bundle, and the files that a site has after its import.
#[derive(Debug, Clone)]
pub(crate) struct Bundle {
    pub(crate) bytes: Bytes,
    pub(crate) files: BTreeSet<EarlierFile>,
    pub(crate) versions: Vec<Version>,
    pub(crate) warnings: Vec<String>,
}

impl Bundle {
    fn has_all_files(&self, version: Version) -> bool {
        let name = version.name();
        version.files().iter().all(|file| {
            self.files.iter().any(|listed| listed.artifact == name && listed.blob == file.digest)
        })
    }
}

pub(crate) type CommandResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

impl Node {
    /// `bundle` is that of an import.
    pub(crate) async fn run(self: Arc<Self>, command: Command, bundle: Option<Bytes>) -> Outcome {
        let nothing_kept = |()| Vec::new();
        *self.printed_tags.lock() = TagChanges::default();
        let import = |request: ImportRequest<'static>| {
            let bundle = bundle.as_ref().expect("a bundle");
            let source = self.transfers.lock().source_for(bundle);
            self.import(chunks(bundle), source, request)
        };
        let result = match command {
            Command::Import(_, time) | Command::Update(_, time) => {
                import(import_request(time)).await
            }
            Command::UpdateKept(_) | Command::ImportStable(_) | Command::UpdateStable(_) => {
                import(import_request(Some(HoldTime::Forever))).await
            }
            Command::DryRun(_) => {
                let request = import_request(Some(HoldTime::Forever));
                import(ImportRequest { is_dry_run: true, ..request }).await
            }
            Command::Repair(_) => {
                let purpose = ImportPurpose::Repair;
                import(ImportRequest { purpose, ..import_request(None) }).await
            }
            Command::Tag(version, tag) => self.tag(version, tag).await.map(nothing_kept),
            Command::RemoveStable(version) => {
                self.remove(&version.repository.name_with(Tag::Stable)).await.map(nothing_kept)
            }
            Command::ReleaseStable(version) => {
                self.release(&version.repository.name_with(Tag::Stable)).await.map(nothing_kept)
            }
            Command::ExportKept => return self.export_kept().await,
            Command::Warm(target, time) => self.warm(target, Some(keep_time(time))).await,
            Command::Release(target) => self.warm(target, Some(KeepDuration::Release)).await,
            Command::Remove(version) => self.remove(&version.name()).await.map(nothing_kept),
            Command::RemoveAll(repository) => {
                self.remove(&repository.name()).await.map(nothing_kept)
            }
            Command::Purge(version) => self.purge(self.prefix_of(version)).await.map(nothing_kept),
            Command::Prune(repository) => {
                let names = vec![repository.name()];
                let request = PruneRequest {
                    names,
                    keep_last: Some(1),
                    remove: true,
                    ..PruneRequest::default()
                };
                self.prune(request).await.map(|_| Vec::new())
            }
            Command::PurgeAll => self.purge(Purge::All).await.map(nothing_kept),
            Command::Verify(version) => self.verify(version.name()).await.and_then(|report| {
                if report.sound { Ok(Vec::new()) } else { Err(format!("{report:?}").into()) }
            }),
            Command::Export(version) => {
                self.export(version.name(), BTreeSet::new()).await.map(|_| Vec::new())
            }
        };
        let wanted = self.link.as_ref().map_or(1, |link| link.members().len().min(COPIES));
        let replicas = |keep: &KeepSummary| {
            let reported = keep.shortage.map_or(wanted, |shortage| shortage.replicas);
            Some((Version::named(&keep.name)?, reported))
        };
        match result {
            Ok(kept) => Outcome::Done(kept.iter().filter_map(replicas).collect()),
            Err(error) if matches!(error.downcast_ref(), Some(KeepError::NoSpace(_))) => {
                Outcome::NoRoom
            }
            Err(error) => Outcome::Failed(match error.downcast_ref() {
                Some(WarmError::KeepRequestFailed(cause)) => format!("{error}: {cause}"),
                _ => error.to_string(),
            }),
        }
    }

    pub(crate) async fn verify(&self, name: String) -> CommandResult<VerifyReport> {
        let verification = self.artifacts.verifier.prepare_verification(vec![name]).await?;
        Ok(verification.run(&VerifyProgress::default()).await?)
    }

    pub(crate) async fn prune(&self, request: PruneRequest) -> CommandResult<PruneReport> {
        Ok(self.artifacts.pruner.prune(request, &OPERATOR, &REQUESTER).await?)
    }

    pub(crate) async fn confirm(&self) -> CommandResult<()> {
        self.artifacts.confirmer.confirm().await?;
        Ok(())
    }

    async fn tag(&self, version: Version, tag: Tag) -> CommandResult<()> {
        let name = self.artifacts.finder.parse_required_name(&version.name(), false)?;
        let report =
            self.artifacts.tagger.tag(&name, version.repository.tag_name(tag), &REQUESTER).await?;
        *self.printed_tags.lock() = report.tags;
        Ok(())
    }

    async fn release(&self, name: &str) -> CommandResult<()> {
        let released = self.artifacts.keeps.releaser.release(name, None, &REQUESTER).await?;
        *self.printed_tags.lock() = released.tags;
        Ok(())
    }

    /// The first half of `cluster remove`.
    pub(crate) async fn drain(&self, member: u64) -> CommandResult<()> {
        Ok(self.artifacts.keeps.files.drain(member).await?)
    }

    /// An import without `--keep`.
    pub(crate) async fn publish(&self, bundle: Bytes) -> CommandResult<()> {
        let source = self.transfers.lock().source_for(&bundle);
        self.import(chunks(&bundle), source, import_request(None)).await.map(drop)
    }

    /// An `import --keep` whose client sends half of the bundle, and then nothing.
    pub(crate) async fn import_half(&self, bundle: Bytes) {
        drop(self.import_with_pause(bundle, std::future::pending()).await);
    }

    /// An `import --keep` whose client awaits `pause` after half of the bundle.
    pub(crate) async fn import_with_pause(
        &self,
        mut bundle: Bytes,
        pause: impl Future<Output = ()> + Send,
    ) -> CommandResult<Vec<KeepSummary>> {
        let half = chunks(&bundle.split_to(bundle.len() / 2));
        let rest = stream::once(pause).flat_map(move |()| chunks(&bundle));
        self.import(half.chain(rest), None, import_request(Some(HoldTime::Forever))).await
    }

    async fn import(
        &self,
        chunks: impl Stream<Item = Bytes> + Send,
        source: Option<Arc<dyn BlobSource>>,
        request: ImportRequest<'static>,
    ) -> CommandResult<Vec<KeepSummary>> {
        let (report, kept) = self
            .artifacts
            .importer
            .import_from(&self.proxy, request, arriving(chunks), source)
            .await?;
        *self.printed_tags.lock() = report.tags;
        Ok(kept.keeps)
    }

    pub(crate) async fn warm(
        &self,
        target: Target,
        time: Option<KeepDuration>,
    ) -> CommandResult<Vec<KeepSummary>> {
        let is_gated = target.versions()[0].repository == Repository::Gated;
        let hub_login = is_gated.then_some(HeaderValue::from_static(OPERATOR_LOGIN));
        self.warm_targets(self.targets(target)?, hub_login, time).await
    }

    pub(crate) async fn warm_targets(
        &self,
        targets: Vec<WarmTarget>,
        hub_login: Option<HeaderValue>,
        time: Option<KeepDuration>,
    ) -> CommandResult<Vec<KeepSummary>> {
        let options = WarmOptions { hub_login, jobs: 4, ..WarmOptions::default() };
        self.warm_with(targets, options, time).await
    }

    pub(crate) async fn warm_with(
        &self,
        targets: Vec<WarmTarget>,
        options: WarmOptions,
        time: Option<KeepDuration>,
    ) -> CommandResult<Vec<KeepSummary>> {
        let failures = Failures::default();
        let mut warming = WarmRun::new(self, targets, &options, &failures);
        match time {
            Some(time) => {
                warming.run_with_keep(self, time, Box::pin(std::future::pending())).await?;
            }
            None => warming.run().await?,
        }
        let summary = warming.summary();
        self.printed_tags.lock().clone_from(&summary.tags);
        if !summary.is_success() {
            return Err(failures.0.lock().join("; ").into());
        }
        let kept: Option<_> = serde_json::from_value(json!(summary)["kept"].take()).expect("keeps");
        Ok(kept.unwrap_or_default())
    }

    fn targets(&self, target: Target) -> CommandResult<Vec<WarmTarget>> {
        let name = match target {
            Target::Tag(repository) => repository.name(),
            Target::Exact(version) => version.name(),
            Target::Lock(_) => {
                let entry = |version: Version| {
                    let folder = format!(
                        "node_modules/{version:?}/node_modules/{}",
                        version.repository.path()
                    );
                    (folder, json!({ "version": version.revision() }))
                };
                let packages: Value = target.versions().into_iter().map(entry).collect();
                return targets_in(
                    &json!({ "lockfileVersion": 3, "packages": packages }).to_string(),
                );
            }
        };
        Ok(vec![WarmTarget::read(&name, self)?])
    }

    pub(crate) async fn remove(&self, name: &str) -> CommandResult<()> {
        let removal = self
            .artifacts
            .remover
            .remove(&self.artifacts.finder.parse_required_name(name, false)?, false, &REQUESTER)
            .await?;
        *self.printed_tags.lock() = removal.kept.tags;
        match removal.missing_members.first() {
            Some(member) => Err(format!("member {} does not answer", member.id).into()),
            None if removal.may_leave_parts => Err("parts may stay".into()),
            None => Ok(()),
        }
    }

    /// `purge --prefix` with the beginning of a name.
    pub(crate) async fn purge_names(&self, beginning: &str) -> CommandResult<()> {
        let name = self.artifacts.finder.parse_required_name(beginning, true)?;
        Ok(self.artifacts.remover.remove(&name, false, &REQUESTER).await.map(drop)?)
    }

    /// `purge --soft` with a name.
    pub(crate) async fn purge_name_softly(&self, name: &str) -> CommandResult<()> {
        let name = self.artifacts.finder.parse_required_name(name, false)?;
        Ok(self.artifacts.remover.remove(&name, true, &REQUESTER).await.map(drop)?)
    }

    pub(crate) async fn purge_softly(&self, what: Purge) -> CommandResult<()> {
        Ok(self.artifacts.purger.purge_softly(what).await?)
    }

    pub(crate) async fn purge(&self, what: Purge) -> CommandResult<()> {
        let (_, kept) = self.artifacts.purger.purge(what, &REQUESTER).await?;
        *self.printed_tags.lock() = kept.tags;
        Ok(())
    }

    /// Takes the first file of a version from the cache without a word to the proxy or the ledger, as an eviction does.
    pub(crate) async fn lose(&self, version: Version) {
        self.disks.first().purge(self.prefix_of(version)).await.expect("a purge");
    }

    /// As [`Self::lose`], for one object.
    pub(crate) async fn lose_key(&self, key: &str) {
        self.disks.first().remove(key).await.expect("a removal");
    }

    /// As if it had applied the purge of a key that it does not have.
    pub(crate) fn hear_of_other_purge(&self) {
        let index = self.proxy.last_purge_index() + 1;
        self.proxy.note_purge(index, &Purge::Key("http://other/file".to_owned()));
    }

    pub(crate) fn prefix_of(&self, version: Version) -> Purge {
        Purge::Prefix(self.key_at(&self.path_for(version.repository, &version.files()[0].path)))
    }

    pub(crate) fn key_at(&self, path: &str) -> String {
        let (parts, ()) = Request::get(path).body(()).expect("a request").into_parts();
        let uri = parts.uri.clone();
        let request = self.proxy_request(parts).expect("a route");
        request.route().unnormalized_key(NODE_HOST, &uri)
    }

    pub(crate) async fn export(
        &self,
        name: String,
        since: BTreeSet<EarlierFile>,
    ) -> CommandResult<Bundle> {
        let request = ExportRequest { names: vec![name], since, ..ExportRequest::default() };
        self.export_as(request).await
    }

    /// `export --file`.
    pub(crate) async fn export_lock(&self, lock: &str) -> CommandResult<Bundle> {
        let mut locked = packages_in(lock)?;
        IndexLocator {
            routes: &self.proxy.routes.load(),
            host: NODE_HOST,
            public_url: None,
            is_own_name: &|_| false,
        }
        .locate_all(&mut locked);
        self.export_as(ExportRequest { locked, ..ExportRequest::default() }).await
    }

    /// `export --kept`.
    pub(crate) async fn back_up(&self, since: BTreeSet<EarlierFile>) -> CommandResult<Bundle> {
        self.export_as(ExportRequest { kept: true, since, ..ExportRequest::default() }).await
    }

    async fn export_kept(&self) -> Outcome {
        match self.back_up(BTreeSet::new()).await {
            Ok(bundle) => {
                let entry = |version: &Version| (*version, bundle.has_all_files(*version));
                Outcome::Exported(bundle.versions.iter().map(entry).collect())
            }
            Err(error) => Outcome::Failed(error.to_string()),
        }
    }

    pub(crate) async fn export_as(&self, mut request: ExportRequest) -> CommandResult<Bundle> {
        let way = self.transfers.lock().way;
        request.verify |= way.verifies_exports;
        let tasks = if way.medium == Medium::Pipe { 1 } else { 3 };
        let PreparedExport { bundle, warnings, .. } =
            self.artifacts.exporter.export(&self.proxy, &OPERATOR, request).await?;
        let files = bundle.records().iter().flat_map(EarlierFile::all_of).collect();
        let versions =
            bundle.records().iter().filter_map(|record| Version::named(&record.name())).collect();
        let (sender, mut receiver) = mpsc::channel(4);
        let pieces = stream::poll_fn(|context| receiver.poll_recv(context)).collect::<Vec<_>>();
        let (written, mut pieces) = tokio::join!(bundle.write_pieces(tasks, sender), pieces);
        written?;
        if tasks > 1 {
            pieces.sort_by_key(|(offset, piece)| (*offset, piece.len()));
        }
        let mut bytes = Vec::new();
        for (offset, piece) in pieces {
            assert_eq!(offset, bytes.len() as u64, "the pieces of a bundle do not join");
            bytes.extend_from_slice(&piece);
        }
        Ok(Bundle { bytes: bytes.into(), files, versions, warnings })
    }
}

pub(crate) fn targets_in(lock: &str) -> CommandResult<Vec<WarmTarget>> {
    Ok(packages_in(lock)?.into_iter().map(Box::new).map(WarmTarget::Locked).collect())
}

fn packages_in(lock: &str) -> CommandResult<Vec<LockedPackage>> {
    let machines = Platform::machines(&[], &[])?;
    let no_includes = |_: &Path| Err(String::new());
    let format = LockFormat::of(lock).ok_or("no lock")?;
    Ok(format.read(Path::new("lock"), lock, &machines, &no_includes)?.packages)
}

fn import_request(time: Option<HoldTime>) -> ImportRequest<'static> {
    ImportRequest {
        operator: &OPERATOR,
        requester: &REQUESTER,
        rights: ImportRights::All,
        mode: ImportMode::Artifacts,
        keep: time.map(keep_time),
        skips_missing: false,
        purpose: ImportPurpose::Publish,
        is_dry_run: false,
    }
}

fn keep_time(time: HoldTime) -> KeepDuration {
    time.millis().map_or(KeepDuration::Forever, KeepDuration::Millis)
}

#[derive(Default)]
struct Failures(parking_lot::Mutex<Vec<String>>);

impl WarmObserver for Failures {
    fn begin(&self, _files: usize, _bytes: Option<u64>) {}

    fn advance(&self, _bytes: u64) {}

    fn fail(&self, error: &WarmError) {
        self.0.lock().push(error.to_string());
    }

    fn warn(&self, _text: &str) {}
}

impl Transport for Node {
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        headers: HeaderMap,
    ) -> BoxFuture<'a, Result<NodeReply, WarmError>> {
        let (mut parts, ()) = Request::get(path).body(()).expect("a request").into_parts();
        parts.headers = headers;
        let question = parts.headers.remove(EXPLAIN_HEADER.0);
        if question.is_none() {
            parts.method = method;
        }
        Box::pin(async move {
            let asks_for = |prefix| question.as_ref()?.to_str().ok()?.strip_prefix(prefix);
            let kind = asks_for(MIRROR_QUERY_PREFIX);
            let response =
                match (kind.and_then(|kind| self.mirror_path(kind)), self.proxy_request(parts)) {
                    _ if let Some(index) = asks_for(INDEX_QUERY_PREFIX) => {
                        self.locate_index(index).await
                    }
                    (Some(mirror_path), _) => {
                        let mut response = status(StatusCode::NO_CONTENT);
                        response
                            .headers_mut()
                            .insert(MIRROR_PATH_HEADER, mirror_path.parse().expect("a path"));
                        response
                    }
                    (None, Some(request)) if question.is_some() => self.check(&request).await,
                    (None, Some(request)) => self.get(&request).await,
                    (None, None) => status(StatusCode::NOT_FOUND),
                };
            let path = path.to_owned();
            let broken = move |error| WarmError::IncompleteResponse {
                path: path.clone(),
                source: Box::new(error),
            };
            Ok(response.map(|body| body.map_err(broken).boxed()))
        })
    }

    fn detail_of(&self, _status: StatusCode, body: &str) -> String {
        body.to_owned()
    }

    fn url_of(&self, path: &str) -> Option<Uri> {
        format!("http://{NODE_HOST}{path}").parse().ok()
    }

    fn path_of(&self, url: &Uri) -> Option<String> {
        url.path_and_query().filter(|_| url.host() == Some(NODE_HOST)).map(ToString::to_string)
    }
}

impl Keeper for Node {
    fn make(&self, request: KeepRequest) -> KeepListFuture<'_> {
        Box::pin(
            async move { Ok(self.artifacts.keep_maker.keep(request, None, &REQUESTER).await?) },
        )
    }

    fn end<'a>(&'a self, name: &'a str, lock: Option<&'a str>) -> KeepListFuture<'a> {
        Box::pin(
            async move { Ok(self.artifacts.keeps.releaser.release(name, lock, &REQUESTER).await?) },
        )
    }

    fn lease(&self, request: LeaseRequest) -> BoxFuture<'_, Result<LeaseResponse, WarmError>> {
        Box::pin(
            async move { Ok(self.artifacts.keeps.client_leases.lease(request, &REQUESTER).await?) },
        )
    }

    fn end_lease(&self, lease: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.artifacts.keeps.client_leases.end_lease(lease, &REQUESTER))
    }

    fn choices(&self, query: ChoiceQuery) -> BoxFuture<'_, Result<Vec<KeptChoice>, WarmError>> {
        Box::pin(async move { Ok(self.artifacts.choices.kept_choices(query).await?) })
    }

    fn all(&self) -> KeepListFuture<'_> {
        Box::pin(async move { Ok(self.artifacts.keeps.status.list()) })
    }
}
