//! Fetches the shared body that a name entry points to, and combines the two into the client's response.
use std::collections::BTreeSet;
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, IF_MATCH, LOCATION, RANGE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use straightway_caching::Forward;
use straightway_mirrors::{Family, HubRequest, StorageForm};

use super::resource::ResourceLookup;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{
    MirrorReader, MirrorResult, NodePath, StepSource, WHOLE_RANGE, early_key,
};
use crate::mirror::responses::{
    ResponseDependencies, as_client, grants_access, join_name_and_body,
};
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::mirrored::{
    LENGTH_HEADER, MirrorStep, SharedBodyId, WITNESS_HEADER, has_only_xet_hash,
};
use crate::request::{CONDITIONAL_HEADERS, ProxyRequest};
use crate::upstream::{OriginError, StatusClass};

impl ResourceLookup<'_> {
    /// Fetches the body that `name_entry` points to, and combines the two into the client's response. `name_entry` is a name entry: a
    /// response that has only headers, and refers to a shared body that is stored separately.
    pub(crate) async fn send_body(&self, mut name_entry: ProxyResponse) -> MirrorResult {
        if name_entry.result.reason == Some(Reason::OriginError) {
            Box::pin(self.use_complete_version(name_entry.head.headers_mut())).await;
        }
        let mut has_revalidated = false;
        loop {
            if let Some(redirect) = self.redirect_to_seen_version(&name_entry) {
                return Ok(redirect);
            }
            if name_entry.head.status() != StatusCode::OK {
                return Ok(name_entry);
            }
            if self.client_request.method == Method::HEAD {
                let headers = name_entry.head.headers_mut();
                headers.remove(CONTENT_LENGTH);
                let mut len = headers.remove(LENGTH_HEADER);
                // If the origin stated no length, take it from the cached body, because some clients refuse a file without a length.
                if len.is_none() {
                    let body = Box::pin(self.stored_body_of(headers)).await;
                    len = body.and_then(|body| body.head.headers().get(CONTENT_LENGTH).cloned());
                    ResponseDependencies::prevent_reuse(&mut name_entry);
                }
                name_entry.head.headers_mut().extend(len.map(|len| (CONTENT_LENGTH, len)));
                return Ok(name_entry);
            }
            let Some(mut name) = SharedBodyId::from_headers(name_entry.head.headers()) else {
                match Box::pin(self.confirm_name(name_entry)).await {
                    Some(confirmed) => name_entry = confirmed,
                    None => return self.fetch_unshared().await,
                }
                continue;
            };
            if !self.satisfies_if_match(&name) {
                *name_entry.head.status_mut() = StatusCode::PRECONDITION_FAILED;
                return Ok(name_entry);
            }
            name.is_beside_kept = self.follows_beside_kept().await
                && Box::pin(self.stored_body_of(name_entry.head.headers())).await.is_none();
            let request = self.request_for_body(name, name_entry.head.headers());
            if matches!(self.mirror_request.form(), StorageForm::File)
                && !self.entries.store.may_contain(request.key())
                && let Some(public_body) =
                    Box::pin(self.public_body(&request, name_entry.head.headers())).await
            {
                return Ok(join_name_and_body(name_entry, public_body));
            }
            let body = self.read_entry(&request).await?;
            if !grants_access(&name_entry.head, &body.head) {
                drop(body);
                match Box::pin(self.confirm_name(name_entry)).await {
                    Some(confirmed) => name_entry = confirmed,
                    None => return self.fetch_unshared().await,
                }
                continue;
            }
            if !is_outdated(&body) {
                return Ok(join_name_and_body(name_entry, body));
            }
            if std::mem::replace(&mut has_revalidated, true) {
                let is_changing = body.head.status() == StatusCode::CONFLICT;
                return if is_changing { Err(OriginError::Replaced.into()) } else { Ok(body) };
            }
            name_entry = self.read_entry(&self.request(MirrorStep::Name, Some("no-cache"))).await?;
        }
    }

    /// Finds the cached body that the headers of `name_entry` identify, and combines both into one response. A body without a SHA-256 is
    /// stored under the path that fetched it, so each of `paths` is tried.
    pub(crate) async fn stored_body(
        &self,
        name_entry: ProxyResponse,
        paths: &[NodePath],
    ) -> Option<ProxyResponse> {
        let reader = self.reader();
        let request = |reader: MirrorReader<'_>, path, step: MirrorStep| {
            let headers = self.range_and_conditions(&step);
            self.request_for_client(reader, path, step, headers)
        };
        let is_usable = |body: &ProxyResponse| {
            matches!(body.head.status().as_u16(), 200 | 206 | 304 | 412 | 416)
        };
        let Some(name) = SharedBodyId::from_headers(name_entry.head.headers()) else {
            let whole_request = request(reader.anonymous(), paths.first()?, MirrorStep::Whole);
            return reader.get_stored_for(whole_request).await.filter(is_usable);
        };
        if !self.satisfies_if_match(&name) {
            return None;
        }
        // A Xet hash is not verifiable, so it does not lead to the body of another commit.
        let own_path;
        let mut paths = paths;
        if has_only_xet_hash(name_entry.head.headers()) {
            let requested = paths.first()?;
            let at_commit = reader.locate_body(&requested.located, name_entry.head.headers());
            own_path = [at_commit.unwrap_or_else(|| requested.clone())];
            paths = &own_path;
        }
        let mut tried_keys = BTreeSet::new();
        // If there is no digest, try only the first path, because an `ETag` identifies content only at its own URL.
        let max_paths = if name.digest.is_some() { paths.len() } else { 1 };
        for path in paths.iter().take(max_paths) {
            let request = request(reader, path, MirrorStep::Body(name.clone()));
            if tried_keys.insert(request.key().to_owned())
                && let Some(body) = reader.get_stored_for(request).await
                && is_usable(&body)
                && grants_access(&name_entry.head, &body.head)
            {
                return Some(join_name_and_body(name_entry, body));
            }
        }
        None
    }

    /// Returns the body's [`early_key`], if this node may have to fetch all of it. A member cannot know that.
    pub(crate) fn missing_body(&self) -> Option<String> {
        let client = self.client_request;
        let is_download = if client.preset()?.family() == Family::Hub {
            let user_agent = client.headers.get(USER_AGENT).map(HeaderValue::as_bytes);
            client.method == Method::HEAD
                && user_agent.is_some_and(HubRequest::downloads_after_head)
        } else {
            // The `GET` of a manifest counts as a pull, so its tag is resolved with a `HEAD`.
            let resource = self.mirror_request.resource();
            client.method == Method::GET
                && (resource.form == StorageForm::File || resource.digest.is_some())
        };
        let wants_all = client.headers.get(RANGE).is_none_or(|range| range == WHOLE_RANGE)
            && !CONDITIONAL_HEADERS.iter().any(|name| client.headers.contains_key(name));
        if !is_download
            || !wants_all
            || self.entries.members().is_some()
            || !matches!(self.source, StepSource::Cache)
        {
            return None;
        }
        early_key(&self.mirror_request).filter(|key| {
            !self.entries.in_flight.contains(key) && !self.entries.store.may_contain(key)
        })
    }

    /// Renews a hub's name entry that was stored while its commit's list failed. `None` unless the new entry needs no witness.
    async fn confirm_name(&self, name_entry: ProxyResponse) -> Option<ProxyResponse> {
        let has_witness = |name: &ProxyResponse| name.head.headers().contains_key(WITNESS_HEADER);
        if self.client_request.preset()?.family() != Family::Hub
            || !has_witness(&name_entry)
            || name_entry.result.served != ProxyCacheOutcome::Hit
        {
            return None;
        }
        let renewed = self.read_entry(&self.request(MirrorStep::Name, Some("no-cache"))).await;
        renewed
            .ok_or_log("a name entry cannot be renewed")
            .filter(|name| name.head.status() == StatusCode::OK && !has_witness(name))
    }

    /// Fetches the file as an ordinary response, with headers and body in one cache entry. A mirror normally stores the body separately, so
    /// that it can be shared. This is the fallback for when the origin's headers do not identify the body.
    async fn fetch_unshared(&self) -> MirrorResult {
        let (_, mut response) = self.read_entry_or_stale(MirrorStep::Whole, None).await?;
        ResponseDependencies::prevent_reuse(&mut response);
        Ok(response)
    }

    /// Builds the request for the body that `name` identifies. It targets that exact version even if the branch has moved, because the
    /// client may already have seen the version in a `HEAD` response.
    fn request_for_body(
        &self,
        mut name: SharedBodyId,
        name_headers: &HeaderMap,
    ) -> Arc<ProxyRequest> {
        let located = &self.mirror_request.located;
        if let Some(path) = self.reader().locate_body(located, name_headers) {
            let step = MirrorStep::Body(name);
            let headers = self.range_and_conditions(&step);
            return Arc::new(self.request_for_client(self.reader(), &path, step, headers));
        }
        let preset = self.client_request.preset();
        name.versioned_path = preset
            .filter(|_| located.external_url.is_none())
            .and_then(|preset| preset.versioned_path(&located.place.path, name_headers));
        self.request(MirrorStep::Body(name), None)
    }

    /// Handles a file that has changed since the client's `HEAD` request. If the response `name_entry` refers to a different version than
    /// the client saw, returns a redirect to the version that the client saw.
    fn redirect_to_seen_version(&self, name_entry: &ProxyResponse) -> Option<ProxyResponse> {
        let preset = self.client_request.preset()?;
        let client = as_client(self.client_request, "");
        let current_path = || preset.versioned_path(client.path, name_entry.head.headers());
        let bound_path = preset
            .bound_path(&client)
            .filter(|bound_path| current_path().as_ref() != Some(bound_path))?;
        let location = format!("{}{bound_path}", self.client_request.route_path())
            .into_bytes()
            .try_into()
            .ok()?;
        let result = CacheResult::bypass(Forward::Bypass, Reason::OwnAnswer);
        let mut response =
            ProxyResponse::new(self.client_request, Response::new(()), ProxyBody::Empty, result);
        *response.head.status_mut() = StatusCode::TEMPORARY_REDIRECT;
        response.head.headers_mut().extend([(LOCATION, location), (CONTENT_LENGTH, 0.into())]);
        Some(response)
    }

    pub(super) fn satisfies_if_match(&self, name: &SharedBodyId) -> bool {
        let lines = self.client_request.headers.get_all(IF_MATCH);
        let mut etags =
            lines.iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).peekable();
        etags.peek().is_none()
            || etags.any(|etag| [b"*", name.etag.as_bytes()].contains(&etag.trim_ascii()))
    }
}

/// Whether a request for a specific body version failed because the origin now has a different version, lacks the file, or denies access.
fn is_outdated(body: &ProxyResponse) -> bool {
    let status = body.head.status();
    status == StatusCode::CONFLICT
        || matches!(StatusClass::from_status(status), StatusClass::Missing | StatusClass::Denied)
}
