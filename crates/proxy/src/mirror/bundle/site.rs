//! [`MirrorSite`]: the mirror that an import or an export deals with, and the requests that stand for its responses.
use std::sync::Arc;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Uri};
use straightway_mirrors::bundle::{BundleKind, BundledFile};
use straightway_mirrors::{Digest, Form};

use super::error::TransferError;
use crate::mirror::keys;
use crate::mirror::service::MirrorService;
use crate::request::mirrored::{BodyName, MirrorStep, Mirrored};
use crate::request::{ClientInfo, ProxyRequest};
use crate::route::{Route, Routed, Routes, spelling};

/// The operator who imports or exports.
#[derive(Debug, Clone, Default)]
pub struct BundleOperator {
    /// The host by which the operator reaches the data listener. It chooses among routes with a `host`.
    pub host: String,
    /// The name of a route, to choose among several mirrors of one kind.
    pub route: Option<String>,
    /// The operator's `Authorization`, which other members want for private paths.
    pub token: Option<HeaderValue>,
}

/// One mirror.
pub(super) struct MirrorSite {
    mirrors: Arc<MirrorService>,
    routes: Arc<Routes>,
    /// A client without a login.
    client: ProxyRequest,
}

/// Which of the responses for a path is meant.
#[derive(Debug, Clone)]
pub(super) enum ResponseForm {
    /// The one for this `Accept`.
    Whole(&'static str),
    /// A document whose links are not rewritten.
    Unchanged,
    Name,
    /// Any that has a body, whichever login has fetched it.
    Any,
    /// The file with this digest and length.
    Bytes(Digest, u64),
}

impl ResponseForm {
    pub(super) fn of(file: &BundledFile) -> Self {
        Self::Bytes(file.digest.clone(), file.size)
    }
}

impl MirrorSite {
    /// The first mirror of a kind that the operator's requests would reach.
    pub(super) fn find(
        (mirrors, routes): (&Arc<MirrorService>, &Arc<Routes>),
        operator: &BundleOperator,
        kind: BundleKind,
    ) -> Result<Self, TransferError> {
        let of_kind = || {
            routes.iter().filter(|route| {
                let mirror = route.settings.mirror.as_ref();
                mirror.is_some_and(|own| own.preset.about().name == kind.name())
                    && takes(routes, route, &operator.host, &route.settings.path)
            })
        };
        let route = match &operator.route {
            // The other kinds of a bundle go to their first mirrors.
            Some(name) if routes.iter().any(|route| **route.name() == **name) => {
                of_kind().find(|route| **route.name() == **name).or_else(|| of_kind().next())
            }
            Some(_) => None,
            None => of_kind().next(),
        };
        let route = route.ok_or(TransferError::NoMirror(kind.name()))?.clone();
        let info = ClientInfo { token: operator.token.clone(), ..ClientInfo::default() };
        let (uri, fields) = (route.settings.path.parse().unwrap_or_default(), HeaderMap::new());
        let client = ProxyRequest::new(route, &operator.host, Method::GET, uri, fields, info);
        Ok(Self { mirrors: mirrors.clone(), routes: routes.clone(), client })
    }

    pub(super) fn route(&self) -> &Route {
        &self.client.route
    }

    /// The request for a response at a path below the mirror's.
    pub(super) fn request(
        &self,
        path: &str,
        form: &ResponseForm,
    ) -> Result<ProxyRequest, TransferError> {
        self.try_request(path, form).ok_or_else(|| TransferError::NotServed(path.to_owned()))
    }

    fn try_request(&self, path: &str, form: &ResponseForm) -> Option<ProxyRequest> {
        let (route, (host, _)) = (&self.client.route, self.client.client_url());
        let (path, query) = path.split_at(path.find('?').unwrap_or(path.len()));
        let at = format!("{}{}{query}", route.settings.path, spelling::path(path));
        let at: PathAndQuery = at.parse().ok()?;
        let accept = if let ResponseForm::Whole(accept) = form { accept } else { "" };
        let Routed::Cached(mut located) = route.locate(&Uri::from(at.clone()), accept) else {
            return None;
        };
        let step = match (form, located.resource.form) {
            _ if !takes(&self.routes, route, host, at.path()) => return None,
            (ResponseForm::Whole(_), Form::Document(_))
            | (ResponseForm::Any, _)
            | (ResponseForm::Bytes(..), Form::File) => MirrorStep::Whole,
            (ResponseForm::Unchanged, Form::Document(_)) => {
                located.resource.form = Form::Document(None);
                MirrorStep::Whole
            }
            (ResponseForm::Name, Form::Blob) => MirrorStep::Name,
            (ResponseForm::Bytes(digest, len), Form::Blob) => {
                let (etag, digest) = (tag_of(digest)?, Some(digest.clone()));
                MirrorStep::Body(BodyName { etag, digest, len: Some(*len), versioned_path: None })
            }
            _ => return None,
        };
        let mirrored =
            Mirrored { located: located.into(), step, credentials: None, listed: Arc::default() };
        Some(keys::request(
            &self.mirrors,
            &self.client,
            at,
            mirrored,
            Method::GET,
            HeaderMap::new(),
        ))
    }
}

/// The `ETag` that a mirror gives to a file with this digest.
pub(super) fn tag_of(digest: &Digest) -> Option<HeaderValue> {
    format!("\"{}\"", digest.hex()).try_into().ok()
}

fn takes(routes: &Routes, route: &Arc<Route>, host: &str, path: &str) -> bool {
    matches!(routes.choose(host, path), Ok(Some(chosen)) if Arc::ptr_eq(chosen, route))
}
