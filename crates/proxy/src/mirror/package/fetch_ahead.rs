//! Fetches ahead of an installing client. Its [`InstallPlan`](straightway_mirrors::InstallPlan) says what, and
//! [`Installs`] how much.
//!
//! A guess is an ordinary request with the client's login, marked as background work. So it is verified and stored like any other, the
//! client's own request joins it, and it yields when a quota runs low.
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{AGE, CACHE_CONTROL, CONTENT_LENGTH, USER_AGENT};
use http::{HeaderMap, Method, StatusCode};
use http_body::Frame;
use http_body_util::BodyExt as _;
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{
    Family, Guess, GuessedContent, IndexRelations, InstallItem, InstallRules, Preset,
};

use super::index_versions::route_and_credentials;
use super::indexes::{PackageIndexes, index_of, page_of};
use super::installs::{Install, Installs};
use super::rules::VersionRules;
use crate::cache::response::ProxyResponse;
use crate::mirror::entries::fields::is_outage;
use crate::mirror::entries::{
    MirrorEntries, MirrorReader, MirrorResult, NodePath, ReadFailure, StepSource, internal_request,
    read_body,
};
use crate::mirror::kept::decode_audit;
use crate::mirror::lookup::{ResourceLookup, locate};
use crate::mirror::responses::answer_without_origin;
use crate::origin::accounts::{BACKGROUND_HEADER, mark_as_background};
use crate::origin::source::SecondHand;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorStep, parse_header};
use crate::route::{FileListing, LocatedResource, MirrorRouting};
use crate::shared::background::BackgroundTasks;
use crate::upstream::RequestBody;

/// Maximum length of an audit that is read, before and after decompression. A package takes about 30 bytes.
const MAX_AUDIT_BYTES: usize = 512 << 10;
/// A document counts with this share of its text, because it arrives compressed.
const DOCUMENT_COMPRESSION_RATIO: u64 = 8;

/// Follows the installs of all clients.
#[derive(Debug)]
pub(crate) struct InstallPrefetcher {
    pub(crate) indexes: Arc<PackageIndexes>,
    pub(crate) rules: Arc<VersionRules>,
    pub(super) installs: Installs,
    pub(crate) tasks: BackgroundTasks,
}

/// One install, as seen from one of its client's requests.
#[derive(Clone)]
struct FetchAhead {
    prefetcher: Arc<InstallPrefetcher>,
    rules: &'static dyn InstallRules,
    install: Arc<Install>,
    client_request: Arc<ProxyRequest>,
}

/// Whether `request` may be part of an install that the node fetches ahead of.
pub(crate) fn is_observed(request: &ProxyRequest) -> bool {
    let settings = &request.route.settings;
    settings.mirror.as_ref().is_some_and(|mirror| mirror.fetch_ahead)
        && settings.cache
        && request.method != Method::HEAD
        && request.uri.query().is_none()
        && !request.is_offline()
        && !request.is_warming()
        && !request.headers.contains_key(BACKGROUND_HEADER)
        && request
            .headers
            .get(CACHE_CONTROL)
            .is_none_or(|value| !value.as_bytes().starts_with(b"only-if-cached"))
}

impl InstallPrefetcher {
    /// Serves a client's request, and starts the guesses that follow from it.
    pub(crate) async fn serve_and_fetch_ahead(
        self: &Arc<Self>,
        client_request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        located: LocatedResource,
        ties: IndexRelations,
    ) -> MirrorResult {
        let observed = preset.family().installs().and_then(|rules| {
            Some((
                rules,
                rules.item_at(path_below_route(client_request)?, located.resource.accept)?,
            ))
        });
        let serving = self.indexes.serve_tracked(client_request, preset, located, ties);
        let Some((rules, item)) = observed else { return serving.await };
        let ahead = FetchAhead::new(self, rules, client_request);
        ahead.install.plan.lock().note_request(&item);
        let was_fetched_ahead = self.installs.claim(client_request, &item);
        ahead.start_guesses();
        let response = serving.await?;
        if is_download(&response)
            && let Some(len) = parse_header(response.head.headers(), &CONTENT_LENGTH)
        {
            self.installs.note_needed(len);
        }
        let is_from_service = was_fetched_ahead
            || response.result.served.waits_for_origin() && !is_hit_of_owner(&response);
        // A centre's page may list imported versions, whose dependencies its service must not learn. The centre follows its own pages.
        if is_from_service && is_reusable(&response) && !client_request.route.has_centre() {
            ahead.install.plan.lock().note_resolved(&item);
            ahead.start_guesses();
        }
        Ok(response)
    }

    /// If `body` is an audit, the returned body tells the client's plan about it once it has gone to the service.
    pub(crate) fn watch_for_audit(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        body: RequestBody,
    ) -> RequestBody {
        let Some(rules) = request.family().and_then(Family::installs) else { return body };
        let is_audit =
            rules.project_audit_path().is_some_and(|path| Some(path) == path_below_route(request));
        if !is_audit || !is_observed(request) {
            return body;
        }
        let Some(len @ ..=MAX_AUDIT_BYTES) = parse_header(&request.headers, &CONTENT_LENGTH) else {
            return body;
        };
        let ahead = FetchAhead::new(self, rules, request);
        let mut audit = Vec::new();
        let on_frame = move |frame: &Frame<Bytes>| {
            let Some(chunk) = frame.data_ref().filter(|_| audit.len() < len) else { return };
            audit.extend_from_slice(chunk);
            if audit.len() == len
                && let Some(text) =
                    decode_audit(&ahead.client_request.headers, &audit, MAX_AUDIT_BYTES)
            {
                let files = rules.audited_files(&text, ahead.user_agent());
                ahead.install.plan.lock().note_audit(files);
                ahead.start_guesses();
            }
        };
        body.inspect_frame(on_frame).boxed_unsync()
    }
}

impl FetchAhead {
    fn new(
        prefetcher: &Arc<InstallPrefetcher>,
        rules: &'static dyn InstallRules,
        client_request: &Arc<ProxyRequest>,
    ) -> Self {
        Self {
            prefetcher: prefetcher.clone(),
            rules,
            install: prefetcher.installs.of_client(client_request),
            client_request: client_request.clone(),
        }
    }

    fn entries(&self) -> &Arc<MirrorEntries> {
        &self.prefetcher.indexes.entries
    }

    fn user_agent(&self) -> &str {
        let value = self.client_request.headers.get(USER_AGENT);
        value.and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// Starts as many guesses as the limits allow. The rest wait until a guess ends or the client asks again.
    fn start_guesses(&self) {
        while let Some(permit) = self.prefetcher.installs.admit() {
            let Some(guess) = self.install.plan.lock().next_guess() else { return };
            let ahead = self.clone();
            self.prefetcher.tasks.spawn(async move {
                if let Err(error) = ahead.fetch(&guess).await {
                    tracing::debug!(%error, "fetching ahead pauses");
                    ahead.install.plan.lock().give_up();
                }
                drop(permit);
                ahead.start_guesses();
            });
        }
    }

    fn fetch<'a>(&'a self, guess: &'a Guess) -> BoxFuture<'a, Result<(), ReadFailure>> {
        Box::pin(async move {
            let Some((preset, (request, located))) =
                self.client_request.preset().zip(self.request_for(&guess.item))
            else {
                return Ok(());
            };
            if guess.item.accept().is_some() {
                self.fetch_document(guess, preset, &request, located).await
            } else {
                self.fetch_file(guess, preset, &request, located).await
            }
        })
    }

    /// Builds the background request for `item`. Returns `None` if the route's rules refuse it.
    fn request_for(&self, item: &InstallItem) -> Option<(Arc<ProxyRequest>, LocatedResource)> {
        let client = &*self.client_request;
        let target = format!("{}{}", client.route.settings.path, item.path());
        let mut request = internal_request(
            client,
            route_and_credentials(client).1,
            &target,
            item.accept().unwrap_or_default(),
        )?;
        mark_as_background(&mut Arc::get_mut(&mut request)?.headers);
        let MirrorRouting::Cached(located) = locate(&request) else { return None };
        answer_without_origin(&request, false).is_none().then_some((request, *located))
    }

    async fn fetch_document(
        &self,
        guess: &Guess,
        preset: &dyn Preset,
        request: &ProxyRequest,
        located: LocatedResource,
    ) -> Result<(), ReadFailure> {
        let page = page_of(request, &located);
        // Read the service's own page. The one for clients may list imported versions, whose dependencies the service must not learn.
        let (lookup, _) =
            ResourceLookup::new(self.entries(), request, preset, located, StepSource::Cache);
        let response = StepSource::Cache
            .read_entry(self.entries().cache.clone(), lookup.request(MirrorStep::Whole, None))
            .await?;
        if !self.is_found(guess, &response)? {
            return Ok(());
        }
        let is_download = is_download(&response);
        let mut text_bytes = 0;
        if guess.has_dependencies() {
            let table = self
                .prefetcher
                .indexes
                .tables
                .index_table(index_of(request, &page), response)
                .await?;
            let mirror_path = &request.route.settings.path;
            self.follow(guess, GuessedContent::Document { table: &table, mirror_path });
            text_bytes = table.document_bytes();
        } else if is_download {
            self.prefetcher.indexes.tables.drop_replaced_table(index_of(request, &page), &response);
            read_body(response, usize::MAX, |chunk| text_bytes += chunk.len() as u64).await?;
        }
        if is_download {
            self.count(guess, text_bytes.div_ceil(DOCUMENT_COMPRESSION_RATIO));
        }
        Ok(())
    }

    async fn fetch_file(
        &self,
        guess: &Guess,
        preset: &'static dyn Preset,
        request: &Arc<ProxyRequest>,
        mut located: LocatedResource,
    ) -> Result<(), ReadFailure> {
        let is_skipped = if !guess.has_dependencies() {
            self.is_stored(request, &located).await
        } else if guess.is_free && !self.install.plan.lock().is_requested(&guess.item) {
            !self.is_stored(request, &located).await
        } else {
            false
        };
        if is_skipped {
            self.install.plan.lock().note_free(guess);
            return Ok(());
        }
        if !self.prefetcher.rules.is_old_enough(request, &located.place).await {
            return Ok(());
        }
        // The digest is then taken from that document, although the client has not read it yet.
        if let Some((request, document)) =
            guess.listed_in.as_ref().and_then(|item| self.request_for(item))
        {
            located.set_listing(FileListing {
                index: Some(page_of(&request, &document)),
                ..FileListing::default()
            });
        }
        let ties = preset.ties(&located.place.path).unwrap_or_default();
        let response =
            self.prefetcher.indexes.serve_tracked(request, preset, located, ties).await?;
        if !self.is_found(guess, &response)? {
            return Ok(());
        }
        if guess.has_dependencies() {
            self.read_metadata(guess, response).await
        } else if is_download(&response) {
            self.read_archive(guess, response).await
        } else {
            Ok(())
        }
    }

    async fn read_metadata(
        &self,
        guess: &Guess,
        response: ProxyResponse,
    ) -> Result<(), ReadFailure> {
        let is_download = is_download(&response);
        let mut text = Vec::new();
        let mut len = 0;
        let result = read_body(response, Guess::MAX_FILE_BYTES, |chunk| {
            len += chunk.len() as u64;
            text.extend(chunk.iter().take(GuessedContent::MAX_METADATA_BYTES - text.len()));
        })
        .await;
        if is_download {
            self.count(guess, len);
        }
        result.map(|()| self.follow(guess, GuessedContent::Metadata(&text)))
    }

    async fn read_archive(
        &self,
        guess: &Guess,
        response: ProxyResponse,
    ) -> Result<(), ReadFailure> {
        match parse_header(response.head.headers(), &CONTENT_LENGTH) {
            // A download in slices goes on without its reader.
            Some(len @ Guess::MAX_FILE_BYTES..) => {
                self.count(guess, len as u64);
                Ok(())
            }
            Some(len) => {
                self.count(guess, len as u64);
                read_body(response, usize::MAX, |_| {}).await
            }
            None => {
                let mut len = 0;
                let result =
                    read_body(response, Guess::MAX_FILE_BYTES, |chunk| len += chunk.len() as u64)
                        .await;
                self.count(guess, len);
                result
            }
        }
    }

    fn follow(&self, guess: &Guess, content: GuessedContent<'_>) {
        let guesses = self.rules.follow(guess, content, self.user_agent());
        self.install.plan.lock().extend(guesses);
    }

    /// Whether a public file is stored here or at its owner. Reads no body.
    async fn is_stored(&self, request: &ProxyRequest, located: &LocatedResource) -> bool {
        let entries = self.entries();
        let reader = MirrorReader::at_origin(entries, request, None, &StepSource::Cache);
        let path_and_query = request.original.path_and_query.clone();
        let path = NodePath { path_and_query, located: Arc::new(located.clone()) };
        let probe = reader.request(&path, MirrorStep::Whole, Method::HEAD, HeaderMap::new());
        match entries.members() {
            None => entries.store.may_contain(probe.key()),
            Some(_) => reader.get_stored_for(probe).await.is_some(),
        }
    }

    /// Whether `response` is the guessed item. Fails if the service should be left alone, or the item cannot be stored.
    fn is_found(&self, guess: &Guess, response: &ProxyResponse) -> Result<bool, ReadFailure> {
        let status = response.head.status();
        let served = response.result.served;
        let is_in_vain = status == StatusCode::OK && served == ProxyCacheOutcome::Bypass;
        if is_outage(status) || served == ProxyCacheOutcome::Stale || is_in_vain {
            return Err(ReadFailure::Unavailable);
        }
        if !is_download(response) {
            self.install.plan.lock().note_free(guess);
        }
        Ok(status == StatusCode::OK)
    }

    fn count(&self, guess: &Guess, bytes: u64) {
        // The lock keeps the client's request from coming between the check and the note.
        let plan = self.install.plan.lock();
        if plan.is_requested(&guess.item) {
            self.prefetcher.installs.note_needed(bytes);
        } else {
            self.prefetcher.installs.note_unclaimed(&self.client_request, &guess.item, bytes);
        }
    }
}

fn path_below_route(request: &ProxyRequest) -> Option<&str> {
    request.original.path_and_query.path().strip_prefix(&request.route.settings.path)
}

/// Whether the service sends the body for this very request.
fn is_download(response: &ProxyResponse) -> bool {
    matches!(response.result.served, ProxyCacheOutcome::Miss | ProxyCacheOutcome::Bypass)
        && !is_hit_of_owner(response)
}

/// Neither sign is enough: the response of a backup origin is second-hand too, and that of a CDN has an `Age`.
fn is_hit_of_owner(response: &ProxyResponse) -> bool {
    response.head.extensions().get::<SecondHand>().is_some()
        && response.head.headers().contains_key(AGE)
}

/// Whether such a response, if fetched ahead, would spare the client's own request to the service.
fn is_reusable(response: &ProxyResponse) -> bool {
    let headers = response.head.headers();
    let lifetime = ResponseDirectives::of(headers, &[]).max_age.unwrap_or_default();
    matches!(response.head.status().as_u16(), 200 | 304)
        && lifetime.as_secs() > parse_header(headers, &AGE).unwrap_or(0)
}
