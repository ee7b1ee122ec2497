//! The step *permit* at a hub: may this login read all files of a commit?
//!
//! One file never shows that, because a gated model has a public README and a public list. The proof has two parts: `auth-check` answers
//! 200, and a large file is offered, if the commit has any. It holds for one commit, so that files which are pushed behind a new gate do not
//! pass as public. Without a proof, each file is asked for with its client's login.
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::header::{AGE, CONTENT_TYPE, DATE};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use straightway_caching::CACHE_STATUS;
use straightway_mirrors::record::encoded_path;
use straightway_mirrors::{
    Algorithm, Digest, FreshnessClass, HubQuery, HubRequest, SortedFiles, TableRow,
};

use super::documents::OnMissingPage;
use super::facts::{Proof, Validity};
use super::list_table::ListEnd;
use super::reader::HubReader;
use crate::clock::now_ms;
use crate::mirror::entries::NodePath;
use crate::mirror::entries::fields::{is_outage, set_lifetime};
use crate::mirror::service_calls::{RequestDestination, ServiceCall};
use crate::origin::accounts::{BACKGROUND_HEADER, BACKGROUND_PROOF};
use crate::reason::Reason;
use crate::request::WARM_HEADER;
use crate::request::mirrored::{
    DIGEST_HEADER, FORMER_VERSION_HEADER, MirrorRequest, MirrorStep, WITNESS_HEADER, parse_header,
};
use crate::upstream::{FollowedResponse, FromBackup, IMMUTABLE_LIFETIME, advisory_headers, drain};

const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A request about a hub's repository, as seen by one login or by anonymous clients.
#[derive(Clone, Copy)]
pub(crate) struct HubAccess<'a> {
    pub(crate) reader: HubReader<'a>,
    pub(crate) request: &'a HubRequest,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Question {
    AuthCheck,
    LargeFile,
    /// Finds a large file in the commit's list, and asks about that.
    AnyLargeFile,
}

impl<'a> HubAccess<'a> {
    pub(crate) fn anonymous(self) -> Self {
        Self { reader: self.reader.anonymous(), ..self }
    }

    /// The start of the keys of this login's facts about the repository. A reload changes it, because anonymous clients may then have
    /// other credentials of the route.
    pub(super) fn fact_key(self) -> impl Hash + Send + use<'a> {
        let route = &self.reader.client_request.route;
        let repository = self.request.repository.api_path().to_ascii_lowercase();
        ((route.table_id, route.id()), self.reader.host, repository, self.reader.credentials)
    }

    pub(crate) fn validity(self) -> Validity {
        let hub = self.reader.hub;
        let refused_ms =
            hub.facts.refusals.get(self.fact_key()).map_or(0, |(refused_ms, _)| refused_ms);
        Validity {
            now_ms: now_ms(),
            ttl: self.reader.client_request.policy().default_lifetime.unwrap_or_default(),
            reset_ms: refused_ms
                .max(hub.facts.purged_ms.load(Ordering::Acquire))
                .max(self.reader.entries.store.soft_purges.newest_ms()),
        }
    }

    /// Ends all that the node has learned about this login and repository.
    pub(crate) fn note_refusal(self) {
        self.reader.hub.facts.refusals.insert(self.fact_key(), now_ms());
    }

    /// Locates the requested file in `revision`.
    pub(super) fn file_in(self, revision: &str) -> Option<NodePath> {
        let HubQuery::File(file) = &self.request.question else { return None };
        self.reader.locate(&format!("{}{revision}/{file}", self.request.repository.files_path()))
    }

    /// Returns when the hub has last confirmed that this login may read the commit of `name`, which is a name entry of the requested
    /// file. Asks at most once in a `ttl`. `client` reads the commit's list.
    pub(crate) async fn permit(self, name: &HeaderMap, client: HubReader<'a>) -> Option<u64> {
        let commit = commit_of_name(name).filter(|_| !self.validity().ttl.is_zero())?;
        let file = self.file_in(commit)?;
        let check_path = format!("{}/auth-check", self.request.repository.api_path());
        let located =
            Arc::new(self.reader.client_request.route.relocate(&file.located, check_path)?);
        let check = NodePath { located, ..file.clone() };
        let Proof::Granted(checked_ms) = self.ask_once(Question::AuthCheck, commit, &check).await
        else {
            return None;
        };
        let offer = if is_large_file(name) {
            self.ask_once(Question::LargeFile, commit, &file).await
        } else {
            self.remember(
                Question::AnyLargeFile,
                commit,
                self.ask_about_any_large_file(commit, client).boxed(),
            )
            .await
        };
        let Proof::Granted(offered_ms) = offer else { return None };
        Some(checked_ms.min(offered_ms)).filter(|asked_ms| self.validity().holds(*asked_ms))
    }

    async fn remember(self, question: Question, commit: &str, ask: BoxFuture<'_, Proof>) -> Proof {
        let proof = self
            .reader
            .hub
            .facts
            .proofs
            .get_or_renew((self.fact_key(), commit, question), |proof, _| {
                proof.get().is_none_or(|proof| self.validity().settles(*proof))
            });
        *proof.get_or_init(|| ask).await
    }

    async fn ask_once(self, question: Question, commit: &str, path: &NodePath) -> Proof {
        let ask = async move {
            let asked_ms = now_ms();
            let mut request =
                self.reader.request(path, MirrorStep::Whole, Method::GET, HeaderMap::new());
            // A centre must not hold a proof back like other background work.
            request.headers.remove(BACKGROUND_HEADER);
            request.headers.remove(WARM_HEADER);
            let headers = request.forwarded_headers();
            request.headers.insert(BACKGROUND_HEADER, HeaderValue::from_static(BACKGROUND_PROOF));
            let Some(step) = request.mirror_request.as_deref() else {
                return Proof::NotGranted(asked_ms);
            };
            let mut call = ServiceCall::new(&self.reader.hub.calls, &request, step);
            call.stops_at_link = true;
            let method = if question == Question::AuthCheck { Method::GET } else { Method::HEAD };
            let destination = RequestDestination::for_resource(&path.located);
            let answer = call.exchange(&destination, &method, headers);
            match tokio::time::timeout(QUESTION_TIMEOUT, answer).await {
                Ok(Ok(answer))
                    if !is_outage(answer.response.status()) && !is_substitute(&answer) =>
                {
                    let is_granted = self.grants(question, &answer);
                    drain(answer.response.into_body()).await;
                    if is_granted { Proof::Granted(asked_ms) } else { Proof::NotGranted(asked_ms) }
                }
                _ => Proof::Unanswered(now_ms()),
            }
        };
        self.remember(question, commit, ask.boxed()).await
    }

    /// A 200 alone grants nothing, because a gateway sends its login page with that status.
    fn grants(self, question: Question, answer: &FollowedResponse) -> bool {
        if answer.response.status() != StatusCode::OK {
            return false;
        }
        if question == Question::AuthCheck {
            let is_page = parse_header::<String>(answer.response.headers(), &CONTENT_TYPE)
                .is_some_and(|media_type| media_type.to_ascii_lowercase().contains("html"));
            return !is_page
                && !answer.is_cross_server
                && answer.url.path().ends_with("/auth-check");
        }
        let preset = self.reader.client_request.preset();
        let digest = answer.first_server_headers().find_map(|headers| {
            HubRequest::commit_of(headers).and(preset?.promised_digest(headers))
        });
        digest.is_some_and(|digest| !digest.algorithm().is_git())
    }

    async fn ask_about_any_large_file(self, commit: &str, client: HubReader<'a>) -> Proof {
        let repository = &self.request.repository;
        let mut list = None;
        for reader in client.with_anonymous_fallback() {
            if list.is_none() {
                list = reader.list_table(repository, commit).await;
            }
        }
        // No client waits for a list, because asking for its file is faster.
        let is_background = client.client_request.headers.contains_key(BACKGROUND_HEADER);
        if is_background && list.as_ref().is_none_or(|list| list.end != ListEnd::Complete) {
            list = Some(Arc::new(
                self.reader.read_list(repository, commit, OnMissingPage::Fetch).await,
            ));
        }
        let Some(list) = list else { return Proof::Unanswered(now_ms()) };
        let Some(file) = first_large_file(SortedFiles::new(list.files.clone())) else {
            return match list.end {
                ListEnd::Complete => Proof::Granted(now_ms()),
                ListEnd::TooLong => Proof::NotGranted(now_ms()),
                ListEnd::Missing(_) => Proof::Unanswered(now_ms()),
            };
        };
        match self.reader.locate(&format!(
            "{}{commit}/{}",
            repository.files_path(),
            encoded_path(&file)
        )) {
            Some(path) => self.ask_once(Question::LargeFile, commit, &path).await,
            None => Proof::NotGranted(now_ms()),
        }
    }

    /// Turns another name entry of the same file into this login's entry for `wanted`, as if the hub had been asked at `asked_ms`.
    pub(crate) fn derive_name(
        self,
        mut name: HeaderMap,
        wanted: &MirrorRequest,
        asked_ms: u64,
    ) -> HeaderMap {
        for header in
            advisory_headers(&name).keys().chain(&[CACHE_STATUS, DATE, FORMER_VERSION_HEADER])
        {
            name.remove(header);
        }
        name.insert(AGE, now_ms().saturating_sub(asked_ms).div_ceil(1000).into());
        let policy = self.reader.client_request.policy();
        let is_lasting =
            self.reader.credentials.is_none() && wanted.class() == FreshnessClass::Immutable;
        set_lifetime(
            &mut name,
            policy,
            StatusCode::OK,
            is_lasting.then_some(IMMUTABLE_LIFETIME).or(policy.default_lifetime),
        );
        name
    }
}

/// Returns the commit of a name entry for which the hub itself has stated the digest. Other entries prove too little to be copied.
pub(super) fn commit_of_name(name: &HeaderMap) -> Option<&str> {
    HubRequest::commit_of(name)
        .filter(|_| name.contains_key(DIGEST_HEADER) && !name.contains_key(WITNESS_HEADER))
}

/// Whether a name entry is that of a file which the hub stores outside Git.
pub(crate) fn is_large_file(name: &HeaderMap) -> bool {
    parse_header::<Digest>(name, &DIGEST_HEADER)
        .is_some_and(|digest| matches!(digest.algorithm(), Algorithm::Sha256 | Algorithm::Xet))
}

/// Only large files have masked digests.
fn first_large_file(mut files: SortedFiles) -> Option<String> {
    let is_large = |row: &&TableRow| {
        !row.is_folder && row.file.digest.as_ref().is_none_or(|digest| !digest.algorithm().is_git())
    };
    loop {
        if let Some(row) = files.next_batch(|_, _| true)?.iter().find(is_large) {
            return Some(row.file.path.clone());
        }
    }
}

/// Whether a backup origin or a centre has answered in place of the hub.
fn is_substitute(answer: &FollowedResponse) -> bool {
    let mut lines = answer
        .first_server_headers()
        .flat_map(|headers| headers.get_all(CACHE_STATUS))
        .filter_map(|line| line.to_str().ok());
    answer.response.extensions().get::<FromBackup>().is_some()
        || lines.any(|line| {
            [Reason::OwnAnswer, Reason::OriginError]
                .iter()
                .any(|reason| line.contains(reason.name()))
        })
}
