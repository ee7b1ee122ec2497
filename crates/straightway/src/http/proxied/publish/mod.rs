//! Uploads of packages at a route with own names: publishes those of reserved names, and decides which others go on to the service.
mod answer;
mod labels;
mod rights;
mod room;
mod store;

use std::collections::BTreeSet;
use std::io::BufRead;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use http::request::Parts;
use http::{Extensions, Response, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use straightway_mirrors::package::{
    PackageError, PackageWrite, Submission, UploadReader, UploadRequest, describe_upload,
};
use straightway_mirrors::record::{ArtifactRecord, LabelEdit};
use straightway_proxy::{Proxy, Route, UploadedNames};

use self::rights::UploadRights;
use self::room::LackOfRoom;
use super::reply::respond;
use super::request::build_request;
use super::spool::{Spool, SpoolWriter, SpooledRange, Uploader};
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::forms::{content_type, is_multipart, takes_forms};
use crate::http::problem::Problem;
use crate::http::request_body::RequestBody;
use crate::http::route_choice::host_of;
use crate::state::NodeState;

/// What becomes of a received body.
enum Received {
    Package(Box<ArtifactRecord>, SpooledRange),
    Edit(String, LabelEdit),
    ForService(UploadedNames, SpooledRange),
}

/// A request that may change a package, with the reader of its kind.
pub(super) type OwnWrite = (&'static dyn UploadReader, PackageWrite);

/// Classifies a request at a route with own names. `None` leaves it to the proxy, which passes on a write only with a login for the service.
pub(super) fn classify(route: &Route, parts: &Parts) -> Option<OwnWrite> {
    let uploads = route.family()?.uploads()?;
    let path = parts.uri.path().strip_prefix(&route.settings.path).unwrap_or_default();
    let write = uploads.write_at(&parts.method, path, parts.uri.query())?;
    let may_be_own = write.name().is_none_or(|name| route.reserves(name));
    (may_be_own && !is_search(route, parts)).then_some((uploads, write))
}

/// Whether a request may be an upload of an own name that only this module can recognize. The proxy finds the names in paths itself.
pub(super) fn checks_writes(node: &NodeState, route: &Route, parts: &Parts) -> bool {
    route.has_own_names()
        || !parts.method.is_safe()
            && takes_forms(route)
            && is_multipart(parts)
            && node.artifacts.own_names.may_have_own_names_at(route)
}

/// Whether the request may be `pip search`. It must be forwarded as a read, because only then does the proxy check its body.
pub(super) fn is_search(route: &Route, parts: &Parts) -> bool {
    takes_forms(route) && route.looks_read_only(&parts.method, &parts.uri) && !is_multipart(parts)
}

/// Appends the slash to a `POST` to the path of a mirror that takes forms and has own names, so that no other route gets the upload.
pub(in crate::http) fn complete_path(node: &NodeState, parts: &mut Parts) {
    let Some(proxy) = node.proxy() else { return };
    let path = format!("{}/", parts.uri.path());
    let routes = proxy.routes.load();
    if let Ok(Some(route)) = routes.choose(host_of(&parts.uri, &parts.headers), &path)
        && route.settings.path == path
        && takes_forms(route)
        && checks_writes(node, route, parts)
    {
        let query = parts.uri.query().map_or_default(|query| format!("?{query}"));
        let mut uri = parts.uri.clone().into_parts();
        uri.path_and_query = (path + &query).parse().ok();
        parts.uri = uri.try_into().unwrap_or_else(|_| parts.uri.clone());
    }
}

/// Publishes an upload, passes it on or refuses it. `may_forward` says whether the client may write to the service through this route.
pub(super) async fn handle(
    (exchange, proxy, route): (&Arc<Exchange>, &Arc<Proxy>, Arc<Route>),
    (parts, body): (Parts, RequestBody),
    (uploads, write): OwnWrite,
    may_forward: Result<(), Problem>,
) -> Response<Body> {
    if !body.is_end_stream() {
        // A refusal leaves the body unread.
        exchange.linger();
    }

    let outcome = async {
        let room = || LackOfRoom::find(exchange.node(), uploads, body.size_hint().lower());
        let rights = UploadRights::new(exchange.node(), &route, &parts.headers, may_forward, room);
        match receive(exchange, &parts, body, (uploads, write), rights).await? {
            Received::Package(package, archive) => {
                store::publish(exchange, proxy, &route, &parts, *package, archive).await?;
                Ok(answer::published())
            }
            Received::Edit(name, edit) => {
                labels::edit(exchange, route, &parts, name, edit).await?;
                Ok(answer::published())
            }
            Received::ForService(names, body) => {
                pass_on(exchange, proxy, route, parts, (names, body)).await
            }
        }
    };
    outcome.await.unwrap_or_else(|problem| answer::refused(problem, uploads.takes_forms()))
}

async fn receive(
    exchange: &Exchange,
    parts: &Parts,
    body: RequestBody,
    (uploads, write): OwnWrite,
    rights: UploadRights,
) -> Result<Received, Problem> {
    match &write {
        PackageWrite::Change(name) => return Err(answer::unchangeable(&rights.route, name)),
        PackageWrite::SetTag(name, tag) => {
            rights.check_edit()?;
            let version = labels::read_version(exchange, body).await?;
            return Ok(Received::Edit(
                name.clone(),
                LabelEdit::SetTag { tag: tag.clone(), version },
            ));
        }
        PackageWrite::RemoveTag(name, tag) => {
            rights.check_edit()?;
            return Ok(Received::Edit(name.clone(), LabelEdit::RemoveTag(tag.clone())));
        }
        PackageWrite::Upload(name) => rights.check_name(name)?,
        PackageWrite::Form => rights.check_any()?,
    }
    let uploader = if rights.may_publish() { Uploader::Publisher } else { Uploader::Stranger };
    let spool = Spool::admit(exchange.node(), &body, uploader).await?;
    let content_type = content_type(parts).to_owned();
    let read = move |body: &mut dyn BufRead, spool: SpoolWriter| {
        read_upload(uploads, write.name(), &content_type, &rights, body, spool)
    };
    spool.fill(exchange, body, read).await
}

/// Holds the whole of a form, because a name may follow the file, and the service must get nothing before all names are known.
fn read_upload(
    uploads: &dyn UploadReader,
    name: Option<&str>,
    content_type: &str,
    rights: &UploadRights,
    body: &mut dyn BufRead,
    mut spool: SpoolWriter,
) -> Result<Received, Problem> {
    let mut names = BTreeSet::new();
    let mut permission = Ok(());
    let accepts_name = &mut |name: &str| {
        names.insert(name.to_owned());
        permission = rights.check_name(name);
        permission.is_ok()
    };
    let upload =
        uploads.read(UploadRequest { name, content_type, body, output: &mut spool, accepts_name });
    permission?;
    let upload = match (upload, name) {
        (Err(PackageError::NoTarball), Some(name)) => {
            return Err(answer::unchangeable(&rights.route, name));
        }
        (submission, _) => match submission? {
            Submission::Archive(upload) => upload,
            Submission::Edit(edit) => {
                return Ok(Received::Edit(name.unwrap_or_default().to_owned(), edit));
            }
        },
    };
    if name.is_none() && !names.iter().any(|name| rights.route.reserves(name)) {
        return Ok(Received::ForService(UploadedNames(names), spool.finish()?));
    }
    let mut archive = spool.finish()?.part(upload.archive.clone());
    Ok(Received::Package(Box::new(describe_upload(upload, &mut archive)?), archive))
}

async fn pass_on(
    exchange: &Arc<Exchange>,
    proxy: &Proxy,
    route: Arc<Route>,
    parts: Parts,
    (names, body): (UploadedNames, SpooledRange),
) -> Result<Response<Body>, Problem> {
    let request = build_request(exchange, route, parts);
    let frames = body.into_chunks().map_ok(Frame::data).map_err(Into::into);
    let body = StreamBody::new(frames).boxed_unsync();
    let mut extensions = Extensions::new();
    extensions.insert(names);
    let response = proxy.forward(&request, body, extensions).await;
    let response = respond(exchange, &request, response).await?;
    response.ok_or_else(|| Problem::new(StatusCode::BAD_GATEWAY, "the service's answer is lost"))
}
