//! Reads what the origin's index says about a file: its link and its digest. The documents come through the cache.
use std::sync::Arc;

use futures_util::StreamExt as _;
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap, Method, StatusCode};
use straightway_caching::Forward;
use straightway_mirrors::{Entry, Lookup, Preset};

use super::keys;
use crate::error::ProxyError;
use crate::mirrored::{Mirrored, Step};
use crate::proxy::Proxy;
use crate::request::ProxyRequest;
use crate::route::{Located, Routed};
use crate::upstream::OriginError;

/// Why the index cannot be read now.
pub(super) enum Unread {
    /// The origin refuses the client, or fails, with this status.
    Status(StatusCode),
    Error(OriginError),
}

impl From<ProxyError> for Unread {
    fn from(error: ProxyError) -> Self {
        Self::Error(OriginError::Unreachable(error.into()))
    }
}

/// What the index says about the file of a request. The entry is empty if it says nothing.
pub(super) async fn entry<'a>(
    proxy: &Arc<Proxy>,
    request: &ProxyRequest,
    mirrored: &'a Mirrored,
    preset: &dyn Preset,
) -> Result<&'a Entry, Unread> {
    let lookups =
        || preset.lookups(&mirrored.located.place.path, request.original.path_and_query.path());
    let search = || async {
        let (mut entry, mut refusal) = (Entry::default(), None);
        for (lookup, again) in lookups().into_iter().zip(lookups()) {
            let mut read = search(proxy, request, mirrored, lookup, &mut entry, true).await;
            // The file may be newer than the stored document.
            if matches!(read, Ok(Searched::NotInStored)) {
                read = search(proxy, request, mirrored, again, &mut entry, false).await;
            }
            match read {
                Ok(_) if entry.link.is_some() => return Ok(entry),
                Ok(_) => {}
                Err(unread) => drop(refusal.get_or_insert(unread)),
            }
        }
        refusal.map_or(Ok(entry), Err)
    };
    mirrored.listed.get_or_try_init(search).await
}

enum Searched {
    Done,
    NotInStored,
}

async fn search(
    proxy: &Arc<Proxy>,
    client: &ProxyRequest,
    mirrored: &Mirrored,
    Lookup { path, resource, mut search }: Lookup,
    entry: &mut Entry,
    reads_cache: bool,
) -> Result<Searched, Unread> {
    let route = &client.route;
    let Ok(at) = format!("{}{path}", route.settings.path).parse::<PathAndQuery>() else {
        return Ok(Searched::Done);
    };
    let Routed::Cached(located) = route.locate(&at.clone().into(), resource.accept) else {
        return Ok(Searched::Done);
    };
    let document = Mirrored {
        located: Arc::new(Located { resource, ..*located }),
        step: Step::Whole,
        credentials: mirrored.credentials.clone(),
        listed: Arc::default(),
    };
    let mut request = keys::request(proxy, client, at, document, Method::GET, HeaderMap::new());
    // This thread reads the bytes, and must not touch the mapping.
    request.client.takes_mapped = false;
    let request = Arc::new(request);
    let response = if reads_cache {
        proxy.get(&request, Extensions::new).await?
    } else {
        proxy.pass_on(&request, Forward::Miss, Extensions::new()).await?
    };
    let (status, was_stored) = (response.head.status(), !response.result.served.waits_for_origin());
    if status.is_server_error() || matches!(status.as_u16(), 401 | 403 | 429) {
        return Err(Unread::Status(status));
    }
    if let Some(mut body) = response.body.into_delivery().filter(|_| status == StatusCode::OK) {
        while let Some(bytes) = body.next().await {
            search.feed(&bytes?);
            // A page of many MiB must not hold up the thread's other clients.
            tokio::task::coop::consume_budget().await;
        }
    }
    let is_found = status == StatusCode::OK && search.finish(entry);
    Ok(if was_stored && !is_found { Searched::NotInStored } else { Searched::Done })
}
