//! Keeps own names out of the audits that npm's clients send to the service.
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use http::{HeaderMap, Method};
use straightway_mirrors::{Audit, DocumentFilter, Family};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::own_names::OwnNames;
use crate::mirror::service_calls::{read_all, to_request_body};
use crate::request::ProxyRequest;
use crate::upstream::RequestBody;

/// Maximum length of an audit that is searched for own names, as it is sent and unpacked.
const MAX_FILTERED_BYTES: usize = 16 << 20;
/// Limits the audits that are unpacked at once, because a few KB of gzip can stand for the longest one.
static UNPACKING: Semaphore = Semaphore::const_new(4);
pub(crate) const UNREADABLE_AUDIT_MESSAGE: &str = "this mirror has own names, which it leaves out of audits, so an audit must be JSON of at most 16 MiB, plain or in gzip; if it is, the node was busy, so send it again";

impl OwnNames {
    /// Whether `request` is an audit that may have to be filtered.
    pub(crate) fn filters_audit(&self, request: &ProxyRequest) -> bool {
        let path = request.original.path_and_query.path();
        request.method == Method::POST
            && request.family().and_then(Family::installs).is_some_and(|rules| rules.is_audit(path))
            && self.may_have_own_names(&request.route)
    }

    /// Returns the audit to pass on, which is unchanged if it has no own name. Returns `None` if `body` cannot be read.
    pub(crate) fn without_own_names<'a>(
        &'a self,
        request: &'a Arc<ProxyRequest>,
        body: RequestBody,
    ) -> BoxFuture<'a, Option<(Arc<ProxyRequest>, RequestBody)>> {
        let body = read_all(body, MAX_FILTERED_BYTES);
        Box::pin(async move {
            let wait = request.route.settings.response_timeout;
            let sent = timeout(wait, body).await.ok()?.ok()?;
            // Each blocking task holds the permit, because it goes on if the client leaves.
            let permit = timeout(wait, UNPACKING.acquire()).await.ok()?.ok()?;
            let parse = {
                let request = request.clone();
                let sent = sent.clone();
                move || {
                    let text = decode_audit(&request.headers, &sent, MAX_FILTERED_BYTES)?;
                    let audit = Audit::parse(request.original.path_and_query.path(), text)?;
                    Some((audit, permit))
                }
            };
            let (audit, permit) = spawn_blocking(parse).await.ok()??;
            let mut own_names = BTreeSet::new();
            for name in audit.names() {
                if self.is_own_name(&request.route, name.to_owned()).await {
                    own_names.insert(name.to_owned());
                }
                tokio::task::consume_budget().await;
            }
            if own_names.is_empty() {
                return Some((request.clone(), to_request_body(sent)));
            }
            let filter = move || Some((audit.without(&own_names)?, permit));
            let (text, _) = spawn_blocking(filter).await.ok()??;
            let mut headers = request.headers.clone();
            headers.remove(CONTENT_ENCODING);
            headers.insert(CONTENT_LENGTH, text.len().into());
            Some((
                Arc::new(request.subrequest(Method::POST, headers)),
                to_request_body(text.into()),
            ))
        })
    }
}

/// Returns `None` if `body` is damaged, or longer than `max_bytes` once it is unpacked.
pub(crate) fn decode_audit(
    headers: &HeaderMap,
    mut body: &[u8],
    max_bytes: usize,
) -> Option<Vec<u8>> {
    let is_packed = headers.get(CONTENT_ENCODING).is_some_and(|coding| coding != "identity");
    let mut decoder = DocumentFilter::new(is_packed, None);
    let mut text = Vec::new();
    while !body.is_empty() {
        body = &body[decoder.step(body, &mut text).ok()?..];
        if text.len() > max_bytes {
            return None;
        }
    }
    decoder.finish(&mut text).ok().map(|()| text)
}
