//! Sends the cache's requests to a mirrored service, and normalizes the responses so that ordinary HTTP caching rules apply.
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_LENGTH, ETAG, IF_MODIFIED_SINCE,
    IF_NONE_MATCH, IF_RANGE, RANGE,
};
use http::{Extensions, HeaderMap, HeaderValue, Method, Response, StatusCode, request};
use http_body::Body as _;
use straightway_caching::resolve_reference;
use straightway_mirrors::{Digest, Form, Preset};

use super::index::{self, IndexReadError};
use super::send::{RequestDestination, ServiceCall};
use super::{document, fields, former, keys};
use crate::mirror::service::MirrorService;
use crate::origin::verdict::{AnswerVerdict, is_withdrawal};
use crate::request::mirrored::{
    BodyName, DIGEST_HEADER, LENGTH_HEADER, MirrorRequest, MirrorStep, WITNESS_HEADER,
    parse_header, set_header,
};
use crate::request::{CONDITIONAL_HEADERS, ProxyRequest, StepOrigin};
use crate::upstream::fields::apply_response_headers;
use crate::upstream::{
    FollowedResponse, FromBackup, OriginBody, OriginError, StatusClass, advisory_headers,
};

type Answer = Result<Response<OriginBody>, OriginError>;

/// One request from the cache to a mirror's service.
struct Ask<'a> {
    mirrors: &'a Arc<MirrorService>,
    request: &'a ProxyRequest,
    mirrored: &'a MirrorRequest,
    preset: &'static dyn Preset,
}

impl StepOrigin for MirrorService {
    fn send(
        self: Arc<Self>,
        request: &ProxyRequest,
        request::Parts { method, headers, .. }: request::Parts,
    ) -> BoxFuture<'_, Answer> {
        Box::pin(async move {
            let Some((preset, mirrored)) = request.preset().zip(request.mirrored.as_deref()) else {
                return Err(OriginError::Refused("the request is not a step of a mirror".into()));
            };
            // Requests for a model imported from a folder must not reach the service. Check here too, because prefetches, repairs and
            // requests from other members skip the check for client requests.
            if self.is_about_own_model(request).await {
                return Err(OriginError::OwnModel);
            }
            let ask = Ask { mirrors: &self, request, mirrored, preset };
            let store = &self.store;
            let sent = Instant::now();
            let mut answer = match Box::pin(ask.run_for_version(method, headers)).await {
                Ok(response) => Ok(response),
                Err(IndexReadError::Status(status)) => Ok(status_only_response(status)),
                Err(IndexReadError::Outage(status, advice)) => {
                    let mut response = status_only_response(status);
                    response.headers_mut().extend(advice);
                    Ok(response)
                }
                Err(IndexReadError::Error(error)) => Err(error),
            };
            if mirrored.is_personal()
                && store.has_keeps()
                && let Ok(response) = &mut answer
            {
                Box::pin(self.denials.detect_revocation(&self.cache, request, sent, response))
                    .await;
            }
            let head = answer.as_ref().map(|response| (response.status(), response.extensions()));
            if AnswerVerdict::classify(request, head) == AnswerVerdict::Refusal {
                let is_withdrawn = head.is_ok_and(|(status, _)| is_withdrawal(request, status));
                if !(is_withdrawn && store.is_kept_anywhere(request.key())) {
                    Box::pin(self.forget_other_form(request)).await;
                }
                if mirrored.is_personal() {
                    Box::pin(self.revoke_cached_access(request, mirrored)).await;
                }
            }
            let mut response = answer?;
            // A mirror should serve stale responses in any outage, but the caching rules allow that only for some statuses. Convert the
            // other outage statuses to 502.
            if fields::is_outage(response.status())
                && !matches!(response.status().as_u16(), 429 | 502..=504)
            {
                *response.status_mut() = StatusCode::BAD_GATEWAY;
            }
            let changes = &request.route.settings.response_headers;
            apply_response_headers(response.status(), response.headers_mut(), changes);
            // Ignore an error from a backup origin, because it may only mean that the backup lacks the file.
            if response.status().as_u16() < 400
                || response.extensions().get::<FromBackup>().is_none()
            {
                self.prefetch_metadata(request, response.status(), response.headers()).await;
            }
            Ok(response)
        })
    }
}

impl Ask<'_> {
    /// Fetches one specific version of a file. First requests the client's path, which may name a branch. A branch can move between any two
    /// range requests. If the response suggests that it has moved, retries with a path that names the exact version.
    async fn run_for_version(
        &self,
        method: Method,
        sent: HeaderMap,
    ) -> Result<Response<OriginBody>, IndexReadError> {
        let MirrorStep::Body(BodyName { versioned_path: Some(path), .. }) = &self.mirrored.step
        else {
            return self.run(method, sent).await;
        };
        let current = Box::pin(self.run(method.clone(), sent.clone())).await;
        let status = match &current {
            Ok(response) => response.status(),
            Err(IndexReadError::Status(status)) => *status,
            Err(_) => return current,
        };
        let may_have_moved = matches!(status.as_u16(), 403 | 404 | 409 | 410 | 416);
        let moved = may_have_moved
            .then(|| self.request.route.relocate(&self.mirrored.located, path.clone()))
            .flatten();
        let Some(located) = moved.map(Arc::new) else { return current };
        let mirrored = &MirrorRequest { located, ..self.mirrored.clone() };
        // If the retry fails, use the first response. The branch's current version is better than none.
        match Box::pin(Ask { mirrored, ..*self }.run(method, sent)).await {
            Ok(bound) if !fields::is_outage(bound.status()) => Ok(bound),
            _ => current,
        }
    }

    async fn run(
        &self,
        method: Method,
        mut sent: HeaderMap,
    ) -> Result<Response<OriginBody>, IndexReadError> {
        let step = &self.mirrored.step;
        let resource = self.mirrored.resource();
        let asked_tag = sent.get(IF_NONE_MATCH).cloned();
        if matches!(step, MirrorStep::Body(name) if asked_tag.as_ref() == Some(&name.etag)) {
            let mut response = status_only_response(StatusCode::NOT_MODIFIED);
            *response.headers_mut() = asked_tag.map(|tag| (ETAG, tag)).into_iter().collect();
            return Ok(response);
        }
        self.prepare(&mut sent);
        let mut call = ServiceCall::new(self.mirrors, self.request, self.mirrored);
        call.has_name = matches!(step, MirrorStep::Name) && asked_tag.is_some();
        let destination = self.destination().await?;
        let followed = self.send(&call, &destination, &method, &sent).await;
        let mut followed = followed.map_err(IndexReadError::Error)?;
        if let Some(other) = self.prepare_retry(followed.response.status(), destination, &mut sent)
            && let Ok(second) = Box::pin(self.send(&call, &other, &method, &sent)).await
            && (StatusClass::from_status(second.response.status()) == StatusClass::Found
                || fields::is_outage(followed.response.status()))
        {
            followed = second;
        }
        let mut kept =
            fields::headers_to_store(&self.request.route, self.preset, self.mirrored, &followed);
        let is_file = !matches!(resource.form, Form::Document(_));
        if is_file && followed.response.status().is_success() && method == Method::GET {
            self.examine_file(&followed, &mut kept).await?;
        }
        if matches!(step, MirrorStep::Name) && followed.response.status() == StatusCode::OK {
            self.fetch_moved_tag(&kept, asked_tag.as_ref()).await?;
            if asked_tag.is_some() {
                former::embed_headers(self.mirrors, self.request, self.mirrored, &mut kept).await;
            }
        }
        let FollowedResponse { mut response, url, .. } = followed;
        *response.headers_mut() = kept;
        match (step, resource.form) {
            (_, Form::Document(rewrite)) => {
                document::receive(self.request, rewrite, asked_tag, url, response)
                    .map_err(IndexReadError::Error)
            }
            (MirrorStep::Name, _) => Ok(to_name_entry(response)),
            _ => self.check_empty(&method, response).map_err(IndexReadError::Error),
        }
    }

    fn prepare(&self, sent: &mut HeaderMap) {
        // Do not send `Cache-Control` to the service. The node added these directives itself, for other cluster members.
        sent.remove(CACHE_CONTROL);
        sent.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        if matches!(self.mirrored.form(), Form::Document(_)) {
            return document::prepare(sent);
        }
        let is_other_version = match &self.mirrored.step {
            MirrorStep::Whole => return,
            MirrorStep::Name => true,
            // Evaluate `If-Range` here, because the origin does not know an `ETag` that the node derived from the digest. The origin's
            // response is checked against the expected version later anyway.
            MirrorStep::Body(name) => sent.get(IF_RANGE).is_some_and(|tag| tag != name.etag),
        };
        for name in
            CONDITIONAL_HEADERS.iter().chain([&IF_RANGE]).chain(is_other_version.then_some(&RANGE))
        {
            sent.remove(name);
        }
    }

    async fn destination(&self) -> Result<RequestDestination, IndexReadError> {
        let located = &*self.mirrored.located;
        if located.resource.is_located_by_index {
            let link = self.index_entry().await?.link.as_ref();
            let root = self.request.route.url_of(&located.root).parse().unwrap_or_default();
            let url = link.and_then(|link| resolve_reference(&root, link.as_bytes()));
            return url
                .map(RequestDestination::Url)
                .ok_or(IndexReadError::Status(StatusCode::NOT_FOUND));
        }
        if located.needs_link && !self.is_linked().await? {
            let host = located.place.host.clone().unwrap_or_default();
            return Err(IndexReadError::Error(OriginError::NotLinked(host)));
        }
        Ok(RequestDestination::for_resource(located))
    }

    async fn send(
        &self,
        call: &ServiceCall<'_>,
        destination: &RequestDestination,
        method: &Method,
        sent: &HeaderMap,
    ) -> Result<FollowedResponse, OriginError> {
        if matches!(self.mirrored.step, MirrorStep::Name) || method == Method::HEAD {
            call.probe(destination, sent.clone()).await
        } else {
            self.get(call, destination, sent).await
        }
    }

    /// Decides whether to retry once after the error `status`, and returns where to send the retry. A 403, 404 or 410 is retried with the
    /// usual spelling of the URL. A 500 or 501 is retried without the conditional headers, which are removed from `sent`. Without the
    /// retry, an error caused by this one request would affect all clients.
    fn prepare_retry(
        &self,
        status: StatusCode,
        first: RequestDestination,
        sent: &mut HeaderMap,
    ) -> Option<RequestDestination> {
        match status.as_u16() {
            403 | 404 | 410 => {
                let usual = self.request.route.in_usual_spelling(&self.mirrored.located)?;
                (!fields::is_signed(&usual)).then(|| RequestDestination::for_resource(&usual))
            }
            // Retry without the conditional headers. Some servers fail on every conditional request, so the stale response would be served
            // forever.
            500 | 501 => {
                let removed = [IF_NONE_MATCH, IF_MODIFIED_SINCE].map(|name| sent.remove(name));
                removed.iter().any(Option::is_some).then_some(first)
            }
            _ => None,
        }
    }

    /// Requests a body by its digest-addressed path. Falls back to the client's path, because some registries serve manifests only by tag.
    async fn get(
        &self,
        call: &ServiceCall<'_>,
        destination: &RequestDestination,
        sent: &HeaderMap,
    ) -> Result<FollowedResponse, OriginError> {
        let located = &*self.mirrored.located;
        let digest = self.mirrored.step.digest();
        let lasting =
            digest.and_then(|digest| self.preset.lasting_path(&located.place.path, digest));
        let lasting = lasting.filter(|path| *path != located.place.path);
        if let Some(moved) = lasting.and_then(|path| self.request.route.relocate(located, path)) {
            let followed = call.get(&RequestDestination::for_resource(&moved), sent).await?;
            if !matches!(followed.response.status().as_u16(), 400..=405 | 410 | 500 | 501) {
                return Ok(followed);
            }
        }
        call.get(destination, sent).await
    }

    async fn index_entry(&self) -> Result<&straightway_mirrors::Entry, IndexReadError> {
        index::find_entry(self.mirrors, self.request, self.mirrored, self.preset).await
    }

    /// Whether the origin's index links to the path that the client has asked for.
    async fn is_linked(&self) -> Result<bool, IndexReadError> {
        Ok(self
            .index_entry()
            .await?
            .link
            .as_ref()
            .is_some_and(|link| self.request.is_target_of(link)))
    }

    /// Adds a file's digest and `ETag` to the headers to be stored (`kept`). Also prevents a web page, such as a login form, from being
    /// stored as the file.
    async fn examine_file(
        &self,
        followed: &FollowedResponse,
        kept: &mut HeaderMap,
    ) -> Result<(), IndexReadError> {
        let MirrorRequest { located, step, credentials, .. } = self.mirrored;
        let stated =
            followed.first_server_headers().find_map(|fields| self.preset.promised_digest(fields));
        let relayed = fields::relayed_digest(self.preset, followed);
        // For a Git LFS object, the stated digest only repeats the digest in the client's path, so it does not prove that the response is
        // the file.
        let is_repeated = self.request.route.lfs_object(&located.place.path).is_some();
        let is_page = (is_repeated || stated.is_none() && relayed.is_none())
            && fields::is_unexpected_web_page(located, followed);
        match step {
            // Remove the `ETag`, so that the web page does not point to a shared body. The client's response is then fetched separately.
            MirrorStep::Name if is_page => drop(kept.remove(ETAG)),
            // Skip the digest, because the anonymous name entry of a plain file is only used to answer `HEAD`. The exception is an entry
            // that the node requested itself, with `no-cache`.
            MirrorStep::Name
                if located.resource.form == Form::File
                    && credentials.is_none()
                    && !self.request.directives().no_cache => {}
            _ => self.add_expected_digest(followed, (stated, relayed), kept).await?,
        }
        // The response may be the real file with a wrong `Content-Type`. Make the digest check mandatory, so that a web page is rejected
        // before it is stored.
        if let Some(digest) = parse_header::<Digest>(kept, &DIGEST_HEADER).filter(|_| is_page) {
            set_header(kept, DIGEST_HEADER, digest.binding().to_string());
        }
        let is_verified =
            kept.contains_key(DIGEST_HEADER) && followed.response.status() == StatusCode::OK;
        if is_page && !is_verified {
            fields::forbid_storing(kept);
        }
        Ok(())
    }

    /// Adds the file's expected digest to the headers to be stored (`kept`).
    ///
    /// `stated` is the digest that the origin itself sent. `relayed` is the digest that a redirect target sent. A relayed digest does not
    /// give the client access to a body that is already cached under that digest. Fails with 409 if the origin sent a different version of
    /// the file than was requested.
    async fn add_expected_digest(
        &self,
        followed: &FollowedResponse,
        (stated, relayed): (Option<Digest>, Option<Digest>),
        kept: &mut HeaderMap,
    ) -> Result<(), IndexReadError> {
        let message = followed.response.headers();
        let in_path = &self.mirrored.resource().digest;
        let is_name = matches!(self.mirrored.step, MirrorStep::Name);
        let promised = in_path.clone().or_else(|| stated.clone()).or(relayed);
        if let MirrorStep::Body(name) = &self.mirrored.step {
            let is_other = match (&name.digest, promised) {
                (Some(named), Some(promised)) => {
                    named.algorithm() == promised.algorithm() && *named != promised
                }
                (Some(_), None) => false,
                (None, _) => kept.get(ETAG) != Some(&name.etag),
            };
            kept.insert(ETAG, name.etag.clone());
            kept.insert(WITNESS_HEADER, fields::witness(message));
            name.write_headers(kept);
            return if is_other {
                Err(IndexReadError::Status(StatusCode::CONFLICT))
            } else {
                Ok(())
            };
        }
        let digest = match promised {
            Some(digest) => Some(digest),
            None => match self.index_entry().await {
                Ok(entry) => entry.digest.clone(),
                // The client may not read the index, so there is no digest to check the file against.
                Err(IndexReadError::Status(status))
                    if StatusClass::from_status(status) == StatusClass::Denied =>
                {
                    None
                }
                // The index is unavailable, so the file cannot be verified. Deliver the file without storing it.
                Err(_) => {
                    fields::forbid_storing(kept);
                    if is_name {
                        kept.remove(ETAG);
                    }
                    None
                }
            },
        };
        let Some(digest) = digest else { return Ok(()) };
        if is_name {
            if stated.as_ref() != Some(&digest) {
                // Do not grant access to a shared body on digest and length alone. The client chose the digest in the path, and might also
                // control the length of a web page. Its response is fetched separately.
                if in_path.is_some() && !message.contains_key(ETAG) {
                    return Ok(());
                }
                kept.insert(WITNESS_HEADER, fields::witness(message));
            }
            set_header(kept, ETAG, format!("\"{}\"", digest.hex()));
        }
        set_header(kept, DIGEST_HEADER, digest.to_string());
        Ok(())
    }

    /// If an image tag now points to a new manifest, fetches that manifest before the cached tag is updated. A rate-limiting registry may
    /// answer the `HEAD` for the tag but refuse the `GET` for the manifest. The tag must then stay on the previous version, which can still
    /// be served. `kept` holds the tag's new headers, and `former` its cached `ETag`.
    async fn fetch_moved_tag(
        &self,
        kept: &HeaderMap,
        former: Option<&HeaderValue>,
    ) -> Result<(), IndexReadError> {
        let path = self.mirrored.path();
        let moved = BodyName::from_headers(kept).filter(|name| {
            former.is_some_and(|former| former != name.etag)
                && name
                    .digest
                    .as_ref()
                    .is_some_and(|digest| self.preset.lasting_path(path, digest).is_some())
        });
        let Some(name) = moved else { return Ok(()) };
        let body = MirrorRequest { step: MirrorStep::Body(name), ..self.mirrored.clone() };
        let at = self.request.original.path_and_query.clone();
        let request = keys::build_request(
            self.mirrors,
            self.request,
            at,
            body,
            Method::GET,
            HeaderMap::new(),
        );
        let head = self.mirrors.cache.get(&Arc::new(request), Extensions::new).await?.head;
        if fields::is_outage(head.status()) {
            return Err(IndexReadError::Outage(head.status(), advisory_headers(head.headers())));
        }
        Ok(())
    }

    /// Verifies the digest of an empty body immediately. Other bodies are verified before their last byte is delivered, but an empty body
    /// has no last byte.
    fn check_empty(&self, method: &Method, response: Response<OriginBody>) -> Answer {
        let is_empty = method == Method::GET && response.body().size_hint().exact() == Some(0);
        let hasher = is_empty.then(|| self.request.hasher(response.headers(), Some(0))).flatten();
        if let Some(hasher) = hasher {
            self.mirrors.bodies.verify(self.request, &hasher)?;
        }
        Ok(response)
    }
}

/// Converts the origin's response head into a name entry (a bodiless response that points to a shared body). The file's length moves to the
/// `LENGTH_HEADER` header.
fn to_name_entry(mut response: Response<OriginBody>) -> Response<OriginBody> {
    let is_found = response.status() == StatusCode::OK;
    let fields = response.headers_mut();
    let len = fields.insert(CONTENT_LENGTH, 0.into());
    if is_found {
        fields.extend(len.map(|len| (LENGTH_HEADER, len)));
        fields.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    }
    response.map(|_| OriginBody::empty())
}

/// Builds an empty response with `status` and `Cache-Control: no-store`.
fn status_only_response(status: StatusCode) -> Response<OriginBody> {
    let mut response = Response::new(OriginBody::empty());
    *response.status_mut() = status;
    fields::forbid_storing(response.headers_mut());
    response
}
