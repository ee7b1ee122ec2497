//! `/api/objects?prefix=&limit=&cursor=` lists the stored objects page by page. A single node lists them in index order, and a cluster in
//! key order.
//!
//! A page ends when it has `limit` objects or when the scan takes too long, so a rare prefix can produce short or empty pages. Each page
//! but the last has a `cursor` for the next one. Objects stored or removed during the listing may or may not appear. `missing_members`
//! lists the cluster members that did not respond.
use serde::Serialize;
use straightway_cache::ObjectMeta;
use straightway_proxy::key::{KeyForm, ResponseKey};

use super::query::{parameters, parse_number, unknown_parameter};
use crate::artifacts::lookup::with_inventory;
use crate::http::etag;
use crate::http::problem::Problem;
use crate::objects::{self, MissingMember, PageCursor};
use crate::state::NodeState;

/// Number of objects per page if the request has no `limit`.
const DEFAULT_LIMIT: usize = 100;
/// Maximum number of objects on a page.
const MAX_LIMIT: usize = 1000;

/// One page of the response to `/api/objects`.
#[derive(Debug, Serialize)]
pub(super) struct ObjectListResponse {
    objects: Vec<ListedObject>,
    cursor: Option<PageCursor>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_members: Vec<MissingMember>,
}

#[derive(Debug, Serialize)]
struct ListedObject {
    key: String,
    len: u64,
    content_type: Option<String>,
    etag: String,
    stored_ms: u64,
    last_modified_ms: u64,
    expires_ms: Option<u64>,
    tags: Vec<String>,
    /// How many of the file's `len` bytes are in the cache. Set only for an object that maps a mirror's URL to a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    stored_bytes: Option<u64>,
}

impl From<ObjectMeta> for ListedObject {
    fn from(meta: ObjectMeta) -> Self {
        Self {
            etag: etag::of(&meta),
            key: meta.key,
            len: meta.len,
            content_type: meta.content_type,
            stored_ms: meta.stored_ms,
            last_modified_ms: meta.last_modified_ms,
            expires_ms: meta.expires_ms,
            tags: meta.tags,
            stored_bytes: None,
        }
    }
}

/// Handles `/api/objects` by returning one page of stored objects.
pub(super) async fn list(node: &NodeState, query: &str) -> Result<ObjectListResponse, Problem> {
    let Query { prefix, limit, cursor } = Query::parse(query)?;
    let objects::ObjectPage { objects, cursor, missing_members } = match node.proxy() {
        Some(_) => node.objects.list_with_responses(&prefix, limit, cursor.as_deref()).await?,
        None => node.objects.list(&prefix, limit, cursor.as_deref()).await?,
    };
    let mut objects: Vec<_> = objects.into_iter().map(ListedObject::from).collect();
    let name_objects: Vec<_> = objects
        .iter_mut()
        .filter(|object| {
            ResponseKey::parse_if_response(&object.key).is_some_and(|key| key.form == KeyForm::Name)
        })
        .collect();
    let keys: Vec<_> = name_objects.iter().map(|name| name.key.clone()).collect();
    // Skip the lookup of file sizes if a member did not respond, because waiting for that member would delay the page a second time.
    if !keys.is_empty()
        && missing_members.is_empty()
        && let Ok((files, _)) =
            with_inventory(node, move |inventory| inventory.file_states(&keys)).await
    {
        for (name, file) in
            name_objects.into_iter().zip(files).filter_map(|(name, file)| Some((name, file?)))
        {
            name.len = file.len;
            name.stored_bytes = Some(file.stored_bytes);
        }
    }
    Ok(ObjectListResponse { objects, cursor, missing_members })
}

#[derive(Debug, PartialEq, Eq)]
struct Query {
    prefix: String,
    limit: usize,
    cursor: Option<String>,
}

impl Query {
    fn parse(query: &str) -> Result<Self, Problem> {
        let mut parsed = Self { prefix: String::new(), limit: DEFAULT_LIMIT, cursor: None };
        for parameter in parameters(query) {
            match parameter? {
                ("prefix", value) => parsed.prefix = value,
                (name @ "limit", value) => parsed.limit = parse_number(name, &value)?,
                ("cursor", value) => parsed.cursor = Some(value),
                (name, _) => return Err(unknown_parameter(name, "prefix, limit and cursor")),
            }
        }
        parsed.limit = parsed.limit.clamp(1, MAX_LIMIT);
        Ok(parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_decoded_bounded_and_checked() {
        let parse = |query| Query::parse(query).ok();
        let query =
            |prefix: &str, limit, cursor| Some(Query { prefix: prefix.into(), limit, cursor });
        assert_eq!(parse(""), query("", DEFAULT_LIMIT, None));
        let cursor = Some("9/ä".to_owned());
        assert_eq!(parse("prefix=a%2Fb+c&limit=7&cursor=9%2F%C3%A4"), query("a/b c", 7, cursor));
        assert_eq!(parse("limit=0"), query("", 1, None));
        assert_eq!(parse("limit=99999"), query("", MAX_LIMIT, None));
        for wrong in ["limit=x", "prefix=%ff", "page=2"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
