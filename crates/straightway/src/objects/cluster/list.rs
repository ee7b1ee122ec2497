//! Lists the cluster's uploaded objects and the members' cached origin responses, in key order.
use std::collections::BTreeMap;
use std::time::Duration;

use super::held::{ListedResponse, ResponsePage};
use super::member::ClusterObjects;
use super::questions::{MemberQuery, query_all};
use super::store::meta_of;
use crate::clock::now_ms;
use crate::objects::names::AFTER_OBJECTS;
use crate::objects::page::{ObjectPage, PageCursor};

/// The timeout for each member's response to a listing request.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

impl ClusterObjects {
    /// Lists up to `limit` objects whose keys start with `prefix` and sort after `after`.
    pub(in crate::objects) fn list(
        &self,
        prefix: &str,
        limit: usize,
        after: Option<&str>,
    ) -> ObjectPage {
        let now = now_ms();
        let page = self.cluster.catalogue().list(prefix, skip_internal_keys(after), limit);
        let last_of_full_page = page.last().filter(|_| page.len() == limit);
        let cursor = last_of_full_page.map(|last| PageCursor::Key(last.key.to_string()));
        let live_entries = page.iter().filter(|entry| entry.live(now));
        ObjectPage {
            objects: live_entries.map(|entry| meta_of(entry)).collect(),
            cursor,
            missing_members: Vec::new(),
        }
    }

    /// Lists one page of uploaded objects and cached origin responses, in key order. Each member supplies a page of its own responses, and
    /// those pages may stop at different keys. The merged page is cut at the lowest of these keys, so that the next page skips no entry.
    pub(in crate::objects) async fn list_with_responses(
        &self,
        prefix: &str,
        limit: usize,
        after: Option<&str>,
    ) -> ObjectPage {
        let uploads_page = self.list(prefix, limit, after);
        let mut end_key = match uploads_page.cursor {
            Some(PageCursor::Key(key)) => Some(key),
            _ => None,
        };
        let prefix = prefix.to_owned();
        let after = after.map(str::to_owned);
        let request = MemberQuery::List { prefix, after, until: end_key.clone(), limit };
        let (member_pages, missing_members) =
            query_all::<ResponsePage>(&self.cluster, &request, MEMBER_TIMEOUT).await;
        let mut merged_objects = BTreeMap::new();
        for ResponsePage { responses, through: complete_through } in member_pages {
            end_key = end_key.into_iter().chain(complete_through).min();
            merged_objects.extend(responses.into_iter().map(ListedResponse::into_parts));
        }
        merged_objects
            .extend(uploads_page.objects.into_iter().map(|meta| (meta.key.clone(), meta)));
        merged_objects
            .retain(|sort_key, _| end_key.as_ref().is_none_or(|end_key| sort_key <= end_key));
        if merged_objects.len() > limit {
            end_key = merged_objects.keys().take(limit).next_back().cloned();
        }
        let objects = merged_objects.into_values().take(limit).collect();
        ObjectPage { objects, cursor: end_key.map(PageCursor::Key), missing_members }
    }

    /// Returns up to `limit` keys that begin with `prefix` and come after `after`, in order.
    pub(in crate::objects) fn sorted_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Vec<String> {
        let page = self.cluster.catalogue().list(prefix, skip_internal_keys(after), limit);
        page.iter().map(|entry| entry.key.to_string()).collect()
    }
}

/// Advances the listing cursor `after` past the catalogue's internal keys, which sort first, so that only uploaded objects are listed.
pub(super) fn skip_internal_keys(after: Option<&str>) -> Option<&str> {
    after.max(Some(AFTER_OBJECTS))
}
