//! The subset of WebDAV (RFC 4918) that sccache, rclone and file managers need.
//!
//! A folder is only a key prefix, which exists as long as an object has it. `MKCOL` therefore stores nothing.
use std::fmt::Write as _;
use std::sync::Arc;

use http::header::{ALLOW, HeaderName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use straightway_cache::ObjectMeta;
use straightway_proxy::PublicUrl;

use super::messages::{document_response, keys_of, read_body};
use crate::auth::GuardedAction;
use crate::clock::now_ms;
use crate::http::authorize::{authorize, authorize_list, may_show};
use crate::http::body::Body;
use crate::http::conditional::format_date;
use crate::http::etag;
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;
use crate::http::public;
use crate::http::request_body::RequestBody;
use crate::http::text::{encode_path, escape_markup};
use crate::objects::Objects;
use crate::state::NodeState;

/// The `Allow` header value for objects and folders.
const METHODS: &str = "OPTIONS, GET, HEAD, PUT, DELETE, PURGE, PROPFIND, MKCOL";
/// Maximum size of a request body. The content is ignored, because the response always includes all properties.
const MAX_BODY_BYTES: usize = 64 * 1024;
/// Number of folder entries read per batch.
const BATCH_ENTRIES: usize = 1000;
/// Maximum size of a PROPFIND response. A larger listing fails, because WebDAV has no pagination.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// Handles OPTIONS. The response includes a `DAV` header, without which file managers refuse to mount the server.
pub(super) fn options() -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    let headers = response.headers_mut();
    headers.insert(ALLOW, HeaderValue::from_static(METHODS));
    headers.insert(HeaderName::from_static("dav"), HeaderValue::from_static("1"));
    // This header stops Windows from trying another protocol before WebDAV.
    headers.insert(HeaderName::from_static("ms-author-via"), HeaderValue::from_static("DAV"));
    response
}

/// Handles PROPFIND, which returns the properties of an object or folder. `Depth: 1` includes the folder's direct children.
pub(super) async fn propfind(
    exchange: &Arc<Exchange>,
    parts: &Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    let depth = Depth::from_headers(&parts.headers);
    let keys = keys_of(parts.uri.path())?;
    let node = exchange.node();
    read_body(exchange, body, MAX_BODY_BYTES).await?;
    for key in keys {
        if let Some(response) = describe(node, parts, key, depth).await? {
            return Ok(response);
        }
    }
    Err(Problem::not_found())
}

/// Builds the PROPFIND response for `key`. Returns `None` if `key` is neither an object nor a folder.
async fn describe(
    node: &NodeState,
    parts: &Parts,
    mut key: String,
    depth: Depth,
) -> Result<Option<Response<Body>>, Problem> {
    let objects = &node.objects;
    let headers = &parts.headers;
    let mut multistatus =
        MultiStatusBuilder::new(public::attached_url(parts).map_or("", PublicUrl::prefix));
    if !key.is_empty() && !key.ends_with('/') {
        if let Some(object) = objects.stat(&key).await? {
            multistatus.add(&key, Some(&object));
            return Ok(Some(multistatus.finish()));
        }
        key.push('/');
    }
    if depth == Depth::One {
        authorize_list(node, headers, &key)?;
    }
    if !key.is_empty() && !objects.is_folder(&key).await? {
        return Ok(None);
    }
    if depth == Depth::Infinity {
        // RFC 4918 §9.1 allows a server to refuse infinite depth.
        return Err(Problem::new(StatusCode::FORBIDDEN, "send Depth: 0 or Depth: 1"));
    }
    multistatus.add(&key, None);
    if depth == Depth::One {
        multistatus.add_children(objects, &key, |child| may_show(node, headers, child)).await?;
    }
    Ok(Some(multistatus.finish()))
}

/// The WebDAV `Depth` header: how many folder levels a request covers. It is ignored for an object (RFC 4918 §10.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Depth {
    Zero,
    One,
    Infinity,
}

impl Depth {
    fn from_headers(headers: &HeaderMap) -> Self {
        match headers.get("depth").map(|depth| depth.as_bytes().trim_ascii()) {
            Some(b"0") => Self::Zero,
            Some(b"1") => Self::One,
            // A missing header also means infinite depth (RFC 4918 §9.1).
            _ => Self::Infinity,
        }
    }
}

/// Handles MKCOL, WebDAV's request to create a folder. Stores nothing, because a folder is only a key prefix. Responds with 201, or with
/// 405 if the path already exists.
pub(super) async fn make_collection(
    exchange: &Arc<Exchange>,
    parts: &Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    authorize(exchange.node(), &parts.headers, GuardedAction::Write(parts.uri.path()))?;
    if !read_body(exchange, body, MAX_BODY_BYTES).await?.is_empty() {
        let detail = "MKCOL makes an empty folder; send it without a body";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    }
    for key in keys_of(parts.uri.path())? {
        let key = key.strip_suffix('/').unwrap_or(&key).to_owned();
        if describe(exchange.node(), parts, key, Depth::Zero).await?.is_some() {
            // MKCOL on an existing resource must fail with 405 (RFC 4918 §9.3.1).
            return Err(Problem::method(METHODS));
        }
    }
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

/// A builder for the XML body of a 207 Multi-Status response.
struct MultiStatusBuilder {
    xml: String,
    /// The path prefix of the node's public address, with which each link begins.
    prefix: String,
}

impl MultiStatusBuilder {
    fn new(prefix: &str) -> Self {
        let xml = "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n<D:multistatus xmlns:D=\"DAV:\">";
        Self { xml: xml.to_owned(), prefix: prefix.to_owned() }
    }

    /// Adds an entry for `key`, which is a folder if `object` is `None`.
    fn add(&mut self, key: &str, object: Option<&ObjectMeta>) {
        let Self { xml, prefix } = self;
        let _ = write!(
            xml,
            "\n<D:response><D:href>{prefix}/{}</D:href><D:propstat><D:prop>",
            encode_path(key)
        );
        match object {
            None => {
                // Folders have no modification date, but sccache stops writing if the date is missing, so report the current time.
                let date = format_date(now_ms());
                let _ = write!(
                    xml,
                    "<D:resourcetype><D:collection/></D:resourcetype><D:getlastmodified>{date}</D:getlastmodified>",
                );
            }
            Some(object) => {
                let _ = write!(
                    xml,
                    "<D:resourcetype/><D:getcontentlength>{}</D:getcontentlength><D:getlastmodified>{}</D:getlastmodified>\
                     <D:getetag>{}</D:getetag>",
                    object.len,
                    format_date(object.last_modified_ms),
                    escape_markup(&etag::of(object)),
                );
                if let Some(media_type) = &object.content_type {
                    let media_type = escape_markup(media_type);
                    let _ = write!(xml, "<D:getcontenttype>{media_type}</D:getcontenttype>");
                }
            }
        }
        xml.push_str("</D:prop><D:status>HTTP/1.1 200 OK</D:status></D:propstat></D:response>");
    }

    /// Adds the objects and folders in the folder `key` for which `may_show` is true.
    async fn add_children(
        &mut self,
        objects: &Objects,
        key: &str,
        may_show: impl Fn(&str) -> bool,
    ) -> Result<(), Problem> {
        let mut cursor = None;
        loop {
            let folder = objects.list_folder(key, cursor.as_deref(), BATCH_ENTRIES).await?;
            for child in &folder.children {
                // Skip these names, because clients would resolve their links to a place outside the folder (RFC 4918 §8.3).
                if matches!(child.name.as_str(), "" | "." | "..") {
                    continue;
                }
                let slash = if child.object.is_none() { "/" } else { "" };
                let key = format!("{key}{}{slash}", child.name);
                if may_show(&key) {
                    self.add(&key, child.object.as_ref());
                }
            }
            if self.xml.len() > MAX_RESPONSE_BYTES {
                // A client that got a partial list would treat the missing entries as deleted.
                let detail = "the folder has more objects than one answer holds; list a folder below it, or use --web";
                return Err(Problem::new(StatusCode::INSUFFICIENT_STORAGE, detail));
            }
            cursor = folder.next_cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    fn finish(mut self) -> Response<Body> {
        self.xml.push_str("\n</D:multistatus>\n");
        document_response(StatusCode::MULTI_STATUS, "application/xml; charset=utf-8", self.xml)
    }
}
