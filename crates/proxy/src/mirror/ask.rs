//! Asks a mirror's service, and answers the cache as a well-behaved origin would.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, AUTHORIZATION, CACHE_CONTROL, CONTENT_LENGTH, ETAG, HOST,
    IF_NONE_MATCH, IF_RANGE, RANGE,
};
use http::{
    Extensions, HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, request,
};
use http_body::Body as _;
use percent_encoding::percent_decode_str;
use straightway_caching::resolve_reference;
use straightway_mirrors::{Digest, Form, Preset};

use super::index::{self, Unread};
use super::{document, fields, keys};
use crate::mirror::service::MirrorService;
use crate::request::mirrored::{BodyName, DIGEST, LENGTH, MirrorStep, Mirrored, WITNESS, set};
use crate::request::{CONDITIONS, Origin, ProxyRequest};
use crate::route::{Located, Target};
use crate::upstream::fields::change_response;
use crate::upstream::{
    Followed, OriginBody, OriginClient, OriginError, TokenRequest, as_head, ask_for_first_byte,
    drain, no_body,
};

type Answer = Result<Response<OriginBody>, OriginError>;

/// One request of the cache.
struct Ask<'a> {
    mirrors: &'a Arc<MirrorService>,
    client: &'a OriginClient,
    request: &'a ProxyRequest,
    mirrored: &'a Mirrored,
    preset: &'static dyn Preset,
}

/// Where a request goes.
enum Destination {
    /// To the route's origins.
    Origin(Target),
    Url(Uri),
}

impl Origin for MirrorService {
    fn send(
        self: Arc<Self>,
        request: &ProxyRequest,
        request::Parts { method, headers, .. }: request::Parts,
    ) -> BoxFuture<'_, Answer> {
        Box::pin(async move {
            let Some((preset, mirrored)) = request.preset().zip(request.mirrored.as_deref()) else {
                return Err(OriginError::Refused("the request is not a step of a mirror".into()));
            };
            let client = self.cache.bodies.origins.client_for(request);
            let ask = Ask { mirrors: &self, client, request, mirrored, preset };
            let mut response = match ask.run(method, headers).await {
                Ok(response) => response,
                Err(Unread::Status(status)) => bare(status),
                Err(Unread::Error(error)) => return Err(error),
            };
            // The rules of caching serve a stale response only for some errors, and a mirror for all.
            if response.status().is_server_error()
                && !matches!(response.status().as_u16(), 502..=504)
            {
                *response.status_mut() = StatusCode::BAD_GATEWAY;
            }
            let changes = &request.route.settings.response_headers;
            change_response(response.status(), response.headers_mut(), changes);
            Ok(response)
        })
    }
}

impl Ask<'_> {
    async fn run(
        &self,
        method: Method,
        mut sent: HeaderMap,
    ) -> Result<Response<OriginBody>, Unread> {
        let (step, resource) = (&self.mirrored.step, &self.mirrored.located.resource);
        let asked_tag = sent.get(IF_NONE_MATCH).cloned();
        if matches!(step, MirrorStep::Body(name) if asked_tag.as_ref() == Some(&name.etag)) {
            let mut response = bare(StatusCode::NOT_MODIFIED);
            *response.headers_mut() = asked_tag.map(|tag| (ETAG, tag)).into_iter().collect();
            return Ok(response);
        }
        self.prepare(&mut sent);
        let destination = self.destination().await?;
        let followed = if matches!(step, MirrorStep::Name) {
            self.probe(&destination, sent).await
        } else {
            let ask = self.send(&destination, &method, sent.clone());
            self.request
                .redirect
                .send(self.client, &self.request.route, (&method, &sent), ask)
                .await
        };
        let followed = followed.map_err(Unread::Error)?;
        let mut kept = fields::kept(&self.request.route, self.preset, self.mirrored, &followed);
        let is_file = !matches!(resource.form, Form::Document(_));
        if is_file && followed.response.status().is_success() && method == Method::GET {
            self.examine_file(&followed, &mut kept).await?;
        }
        if matches!(step, MirrorStep::Name) && followed.response.status() == StatusCode::OK {
            self.fetch_moved(&kept, asked_tag.as_ref()).await?;
        }
        let Followed { mut response, url, .. } = followed;
        *response.headers_mut() = kept;
        match (step, resource.form) {
            (_, Form::Document(rewrite)) => {
                document::receive(self.request, rewrite, asked_tag, url, response)
                    .map_err(Unread::Error)
            }
            (MirrorStep::Name, _) => Ok(as_name(response)),
            _ => self.check_empty(&method, response).map_err(Unread::Error),
        }
    }

    fn prepare(&self, sent: &mut HeaderMap) {
        // The directives are the node's own, for other members.
        sent.remove(CACHE_CONTROL);
        sent.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        if matches!(self.mirrored.located.resource.form, Form::Document(_)) {
            return document::prepare(sent);
        }
        let is_other_version = match &self.mirrored.step {
            MirrorStep::Whole => return,
            MirrorStep::Name => true,
            // The origin does not know a tag that is made from the digest, and its response is compared with the name anyway.
            MirrorStep::Body(name) => sent.get(IF_RANGE).is_some_and(|tag| tag != name.etag),
        };
        for name in CONDITIONS.iter().chain([&IF_RANGE]).chain(is_other_version.then_some(&RANGE)) {
            sent.remove(name);
        }
    }

    async fn destination(&self) -> Result<Destination, Unread> {
        let (route, located) = (&self.request.route, &*self.mirrored.located);
        if located.resource.is_located_by_index {
            let link = self.entry().await?.link.as_ref();
            let root = located.root.parse().unwrap_or_default();
            let url = link.and_then(|link| resolve_reference(&root, link.as_bytes()));
            return url.map(Destination::Url).ok_or(Unread::Status(StatusCode::NOT_FOUND));
        }
        if located.needs_link && !self.is_linked().await? {
            let host = located.place.host.clone().unwrap_or_default();
            return Err(Unread::Error(OriginError::NotLinked(host)));
        }
        let digest = self.mirrored.step.digest();
        let lasting =
            digest.and_then(|digest| self.preset.lasting_path(&located.place.path, digest));
        let moved = lasting.and_then(|path| route.moved(located, path));
        let Located { elsewhere, target, .. } = moved.as_ref().unwrap_or(located);
        Ok(elsewhere.clone().map_or_else(|| Destination::Origin(target.clone()), Destination::Url))
    }

    async fn entry(&self) -> Result<&straightway_mirrors::Entry, Unread> {
        index::entry(self.mirrors, self.request, self.mirrored, self.preset).await
    }

    /// Whether the origin's index links to the path that the client has asked for.
    async fn is_linked(&self) -> Result<bool, Unread> {
        let Some(link) = &self.entry().await?.link else { return Ok(false) };
        let path = link.strip_prefix(&self.request.node_url()).unwrap_or(link);
        let (path, asked) = (path.split('?').next(), self.request.original.path_and_query.path());
        Ok(percent_decode_str(path.unwrap_or_default()).eq(percent_decode_str(asked)))
    }

    /// Asks for the head alone.
    async fn probe(
        &self,
        destination: &Destination,
        mut sent: HeaderMap,
    ) -> Result<Followed, OriginError> {
        let followed = self.send(destination, &Method::HEAD, sent.clone()).await?;
        let status = followed.response.status();
        if !matches!(status, StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED) {
            return Ok(followed);
        }
        ask_for_first_byte(&mut sent);
        let mut followed = self.send(destination, &Method::GET, sent).await?;
        followed.response = as_head(followed.response).await;
        Ok(followed)
    }

    /// Logs in if the service wants that, and follows its redirects.
    async fn send(
        &self,
        destination: &Destination,
        method: &Method,
        mut sent: HeaderMap,
    ) -> Result<Followed, OriginError> {
        let (route, located) = (&self.request.route, &self.mirrored.located);
        let is_for_origin = match destination {
            Destination::Origin(_) => true,
            Destination::Url(url) => route.is_origin(url),
        };
        let credentials =
            self.mirrored.credentials.as_ref().or(route.settings.credentials.as_ref());
        let credentials = credentials.filter(|_| is_for_origin);
        let login = located.resource.scope.as_deref().map(|scope| TokenRequest {
            registry: &located.root,
            scope,
            credentials,
        });
        let first = login
            .as_ref()
            .map_or_else(|| credentials.cloned(), |login| self.mirrors.tokens.find(login));
        sent.extend(first.map(|value| (AUTHORIZATION, value)));
        let mut response = self.send_once(destination, method, sent.clone()).await?;
        if let Some(login) = login.filter(|_| response.status() == StatusCode::UNAUTHORIZED) {
            let (challenge, body) = response.into_parts();
            drain(body).await;
            response = match self
                .mirrors
                .tokens
                .renew(self.client, route, &login, &challenge.headers)
                .await?
            {
                Ok(value) => {
                    sent.insert(AUTHORIZATION, value);
                    self.send_once(destination, method, sent.clone()).await?
                }
                Err(status) => bare(status),
            };
        }
        self.client.follow(route, method, sent, response).await
    }

    async fn send_once(
        &self,
        destination: &Destination,
        method: &Method,
        mut sent: HeaderMap,
    ) -> Answer {
        let route = &self.request.route;
        match destination {
            Destination::Url(url) => {
                self.client.send_to(route, url, method.clone(), sent, true).await
            }
            Destination::Origin(target) => {
                sent.insert(HOST, target.host.clone());
                let mut request = Request::new(no_body());
                (*request.method_mut(), *request.headers_mut()) = (method.clone(), sent);
                *request.uri_mut() = target.path_and_query.clone().into();
                self.client.send(route, request).await
            }
        }
    }

    /// Decides what a successful response says about a file, and keeps a page from taking its place.
    async fn examine_file(&self, followed: &Followed, kept: &mut HeaderMap) -> Result<(), Unread> {
        let Mirrored { located, step, credentials, .. } = self.mirrored;
        let stated = followed.own_fields().find_map(|own| self.preset.promised_digest(own));
        let is_page = stated.is_none() && fields::is_page(located, followed);
        match step {
            // Without a tag, the client gets a response of its own.
            MirrorStep::Name if is_page => drop(kept.remove(ETAG)),
            // Without credentials, the name of a plain file only answers a `HEAD`.
            MirrorStep::Name if located.resource.form == Form::File && credentials.is_none() => {}
            _ => self.identify(followed, stated, kept).await?,
        }
        // A file may have a wrong type. Its digest tells it from a page before it is stored.
        let is_verified = kept.contains_key(DIGEST) && followed.response.status() == StatusCode::OK;
        if is_page && !is_verified {
            fields::forbid_storing(kept);
        }
        Ok(())
    }

    /// Adds the digest of a file to its fields. `stated` is the one in the origin's own messages. Fails with 409 if the file is not the
    /// one that its name stands for.
    async fn identify(
        &self,
        followed: &Followed,
        stated: Option<Digest>,
        kept: &mut HeaderMap,
    ) -> Result<(), Unread> {
        let (message, in_path) =
            (followed.response.headers(), &self.mirrored.located.resource.digest);
        let is_name = matches!(self.mirrored.step, MirrorStep::Name);
        let promised = in_path.clone().or_else(|| stated.clone());
        if let MirrorStep::Body(name) = &self.mirrored.step {
            let is_other = match (&name.digest, promised) {
                (Some(named), Some(promised)) => {
                    named.algorithm() == promised.algorithm() && *named != promised
                }
                (Some(_), None) => false,
                (None, _) => kept.get(ETAG) != Some(&name.etag),
            };
            kept.insert(ETAG, name.etag.clone());
            kept.insert(WITNESS, fields::witness(message));
            name.describe(kept);
            return if is_other { Err(Unread::Status(StatusCode::CONFLICT)) } else { Ok(()) };
        }
        let digest = match promised {
            Some(digest) => Some(digest),
            None => match self.entry().await {
                Ok(entry) => entry.digest.clone(),
                // The client may not read the index, so it is promised nothing.
                Err(Unread::Status(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)) => None,
                // The file is delivered, but only stored once it can be verified.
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
                // The client has chosen this digest, and might choose the length of a page too. It gets a response of its own.
                if in_path.is_some() && !message.contains_key(ETAG) {
                    return Ok(());
                }
                kept.insert(WITNESS, fields::witness(message));
            }
            set(kept, ETAG, format!("\"{}\"", digest.hex()));
        }
        set(kept, DIGEST, digest.to_string());
        Ok(())
    }

    /// Fetches the new body of a tag before its name takes the place of the former one. A registry that throttles still answers probes,
    /// and the former version is better than none.
    async fn fetch_moved(
        &self,
        kept: &HeaderMap,
        former: Option<&HeaderValue>,
    ) -> Result<(), Unread> {
        let path = &self.mirrored.located.place.path;
        let moved = BodyName::of(kept).filter(|name| {
            former.is_some_and(|former| former != name.etag)
                && name
                    .digest
                    .as_ref()
                    .is_some_and(|digest| self.preset.lasting_path(path, digest).is_some())
        });
        let Some(name) = moved else { return Ok(()) };
        let body = Mirrored { step: MirrorStep::Body(name), ..self.mirrored.clone() };
        let at = self.request.original.path_and_query.clone();
        let request =
            keys::request(self.mirrors, self.request, at, body, Method::GET, HeaderMap::new());
        let status =
            self.mirrors.cache.get(&Arc::new(request), Extensions::new).await?.head.status();
        if fields::is_outage(status) { Err(Unread::Status(status)) } else { Ok(()) }
    }

    /// An empty body has no last byte that could be withheld.
    fn check_empty(&self, method: &Method, response: Response<OriginBody>) -> Answer {
        let is_empty = method == Method::GET && response.body().size_hint().exact() == Some(0);
        let hasher = is_empty.then(|| self.request.hasher(response.headers(), Some(0))).flatten();
        if let Some(hasher) = hasher {
            self.mirrors.cache.bodies.verify(self.request, &hasher)?;
        }
        Ok(response)
    }
}

/// Turns the answer to a probe into a response without bytes.
fn as_name(mut response: Response<OriginBody>) -> Response<OriginBody> {
    let is_found = response.status() == StatusCode::OK;
    let fields = response.headers_mut();
    let len = fields.insert(CONTENT_LENGTH, 0.into());
    if is_found {
        fields.extend(len.map(|len| (LENGTH, len)));
        fields.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    }
    response.map(|_| OriginBody::empty())
}

/// A response with nothing but a status, which is not stored.
fn bare(status: StatusCode) -> Response<OriginBody> {
    let mut response = Response::new(OriginBody::empty());
    *response.status_mut() = status;
    fields::forbid_storing(response.headers_mut());
    response
}
