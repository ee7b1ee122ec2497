//! Serves stored objects like a static web server (`--web`): index pages, folder listings and media types by file extension.
//!
//! The HTML and JSON listings use nginx's formats, because programs such as `wget -r`, lftp, rclone and pip parse them.
use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{LINK, LOCATION, VARY};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::messages::document_response;
use crate::http::accept::quality;
use crate::http::authorize::{may_read, may_show};
use crate::http::body::Body;
use crate::http::conditional::format_date;
use crate::http::exchange::Exchange;
use crate::http::object;
use crate::http::problem::Problem;
use crate::http::text::{encode_segment, escape_markup};
use crate::objects::{FolderEntry, FolderPage};

/// Maximum number of objects and folders on a page.
const MAX_PAGE_ENTRIES: usize = 10_000;
/// The width in characters of the name column in an HTML folder listing.
const NAME_WIDTH: usize = 50;

/// Serves an index page, a folder listing or a redirect for a request that found no object. Tries each of `keys` in order. The keys exclude
/// the query string.
pub(super) async fn handle(
    exchange: &Arc<Exchange>,
    method: &Method,
    uri: &Uri,
    headers: &mut HeaderMap,
    keys: Vec<String>,
) -> Result<Response<Body>, Problem> {
    for key in keys {
        match handle_key(exchange, method, uri, headers, key).await {
            Err(problem) if problem.status() == StatusCode::NOT_FOUND => {}
            result => return result,
        }
    }
    Err(Problem::not_found())
}

/// Serves `key` like a static web server. A folder key (empty or ending in `/`) gets its `index.html` or a listing. A folder name without
/// the slash gets a redirect. A query string on a file is ignored.
async fn handle_key(
    exchange: &Arc<Exchange>,
    method: &Method,
    uri: &Uri,
    headers: &mut HeaderMap,
    key: String,
) -> Result<Response<Body>, Problem> {
    let is_folder = key.is_empty() || key.ends_with('/');
    if is_folder || uri.query().is_some() {
        let file_key = if is_folder { format!("{key}index.html") } else { key.clone() };
        if may_read(exchange.node(), headers, &file_key) {
            match object::serve_key(exchange, method, headers, file_key.into()).await {
                Ok(Some(response)) => return Ok(response),
                Ok(None) => {}
                Err(problem) if problem.status() == StatusCode::NOT_FOUND => {}
                Err(problem) => return Err(problem),
            }
        }
    }
    let objects = &exchange.node().objects;
    if is_folder {
        let cursor = uri.query().and_then(parse_cursor);
        let mut folder = objects.list_folder(&key, cursor.as_deref(), MAX_PAGE_ENTRIES).await?;
        let has_entries =
            !folder.children.is_empty() || folder.next_cursor.is_some() || cursor.is_some();
        folder.children.retain(|child| {
            let slash = if child.object.is_none() { "/" } else { "" };
            may_show(exchange.node(), headers, &format!("{key}{}{slash}", child.name))
        });
        return if has_entries || key.is_empty() || objects.is_folder(&key).await? {
            Ok(listing_response(
                &key,
                &folder,
                quality(headers, JSON) > quality(headers, "text/html"),
            ))
        } else {
            Err(Problem::not_found())
        };
    }
    let folder = format!("{key}/");
    if !exchange.node().protocols_for(&folder).web || !objects.is_folder(&folder).await? {
        return Err(Problem::not_found());
    }
    // Redirect to the name with a trailing slash, because the page's links are relative to the folder. The `./` keeps a colon or a leading
    // slash from making the location absolute.
    let name = key.rsplit('/').next().unwrap_or_default();
    let location = HeaderValue::try_from(format!("./{}/", encode_segment(name)));
    let mut response = document_response(StatusCode::FOUND, HTML, Bytes::new());
    response.headers_mut().extend(location.ok().map(|location| (LOCATION, location)));
    Ok(response)
}

const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";

/// Extracts the pagination cursor from the query's `after=` parameter.
fn parse_cursor(query: &str) -> Option<String> {
    let cursor = query.split('&').find_map(|parameter| parameter.strip_prefix("after="))?;
    Some(percent_decode_str(cursor).decode_utf8_lossy().into_owned())
}

fn listing_response(key: &str, folder: &FolderPage, as_json: bool) -> Response<Body> {
    let next = folder.next_cursor.as_ref().map(|next| format!("?after={}", encode_segment(next)));
    let mut response = if as_json {
        let list: Vec<Value> = folder.children.iter().map(entry_to_json).collect();
        document_response(StatusCode::OK, JSON, Value::from(list).to_string())
    } else {
        document_response(StatusCode::OK, HTML, render_html(key, folder, next.as_deref()))
    };
    let link = next.and_then(|next| HeaderValue::try_from(format!("<{next}>; rel=\"next\"")).ok());
    response.headers_mut().extend(link.map(|link| (LINK, link)));
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
    response
}

fn entry_to_json(child: &FolderEntry) -> Value {
    match &child.object {
        None => json!({ "name": child.name, "type": "directory" }),
        Some(object) => json!({
            "name": child.name,
            "type": "file",
            "mtime": format_date(object.last_modified_ms),
            "size": object.len,
        }),
    }
}

fn render_html(key: &str, folder: &FolderPage, next_page_url: Option<&str>) -> String {
    let title = escape_markup(key);
    let mut page = format!(
        "<!DOCTYPE html>\n<html><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <meta name=\"color-scheme\" content=\"light dark\"><title>Index of /{title}</title></head>\n\
         <body><h1>Index of /{title}</h1><hr><pre>"
    );
    if !key.is_empty() {
        page.push_str("<a href=\"../\">../</a>\n");
    }
    for child in &folder.children {
        let slash = if child.object.is_none() { "/" } else { "" };
        let name = escape_markup(&child.name);
        // Show these names without a link, because browsers resolve them to other paths, even if they are percent-encoded.
        if matches!(child.name.as_str(), "" | "." | "..") {
            let _ = write!(page, "{name}{slash}");
        } else {
            let _ = write!(
                page,
                "<a href=\"{}{slash}\">{name}{slash}</a>",
                encode_segment(&child.name)
            );
        }
        let width = child.name.chars().count() + slash.len();
        let padding = NAME_WIDTH.saturating_sub(width) + 1;
        let (date, size) = match &child.object {
            Some(object) => (short_date(object.last_modified_ms), object.len.to_string()),
            None => ("-".to_owned(), "-".to_owned()),
        };
        let _ = writeln!(page, "{:padding$}{date:17} {size:>19}", "");
    }
    page.push_str("</pre><hr>");
    if let Some(next_page_url) = next_page_url {
        let _ = write!(page, "<a rel=\"next\" href=\"{next_page_url}\">Next page</a>");
    }
    page.push_str("</body></html>\n");
    page
}

/// Formats a Unix time in milliseconds like `02-Jan-2026 03:04`, as in the lists of other servers.
fn short_date(unix_ms: u64) -> String {
    // The ranges below index an HTTP date such as `Fri, 02 Jan 2026 03:04:05 GMT`.
    let date = format_date(unix_ms);
    let part = |range| date.get(range).unwrap_or_default();
    format!("{}-{}-{} {}", part(5..7), part(8..11), part(12..16), part(17..22))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_a_page_are_links_and_text() {
        let name = "<b>&\"1\".txt".to_owned();
        let children = vec![
            FolderEntry { name, object: None },
            FolderEntry { name: "..".into(), object: None },
        ];
        let folder = FolderPage { children, next_cursor: Some("a&b/".into()) };
        let page = render_html("d<x>/", &folder, Some("?after=a%26b%2F"));
        assert!(page.contains("<title>Index of /d&#60;x&#62;/</title>"), "{page}");
        let link = "<a href=\"%3Cb%3E%26%221%22.txt/\">&#60;b&#62;&#38;&#34;1&#34;.txt/</a>";
        assert!(page.contains(link) && !page.contains("href=\"../\">..</a>"), "{page}");
        assert_eq!(short_date(1_767_323_045_000), "02-Jan-2026 03:04");
    }

    #[test]
    fn a_page_begins_where_its_link_says() {
        assert_eq!(parse_cursor("v=7&after=a%26b%2F").as_deref(), Some("a&b/"));
        assert_eq!(parse_cursor("v=7"), None);
    }
}
