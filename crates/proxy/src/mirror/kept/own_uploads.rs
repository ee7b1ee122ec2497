//! Keeps the uploads of own names from the service, also if `own_names` no longer reserves them.
use std::collections::BTreeSet;
use std::future::ready;

use futures_util::future::BoxFuture;
use http::{Extensions, StatusCode};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

use super::own_audits::decode_audit;
use super::own_names::OwnNames;
use crate::mirror::entries::MirrorResult;
use crate::mirror::responses::{as_client, local_response, refuse};
use crate::mirror::service_calls::{read_all, to_request_body};
use crate::reason::Reason;
use crate::records::Ownership;
use crate::request::ProxyRequest;
use crate::upstream::RequestBody;

/// Maximum length of a body that is searched for own names, as it is sent and unpacked.
const MAX_SEARCHED_BYTES: usize = 256 << 10;
const UNREADABLE_MESSAGE: &str = "this mirror has own names, which the service must not get, so this request must be JSON of at most 256 KiB";
const UNKNOWN_MESSAGE: &str = "the node cannot tell whether this is an own name, because its ledger is behind or damaged; try again, or ask its operator to check its health";

/// Request extension with the packages that the body of an upload names.
#[derive(Debug, Clone)]
pub struct UploadedNames(pub BTreeSet<String>);

impl OwnNames {
    /// Returns the answer to a write that would go to the service, unless the ledger knows that none of its names is an own one.
    pub(crate) async fn refusal_of_upload(
        &self,
        request: &ProxyRequest,
        extensions: &Extensions,
    ) -> Option<MirrorResult> {
        let route = &request.route;
        let preset = request.preset()?;
        if request.method.is_safe() {
            return None;
        }
        let mut names = route.repositories_in(&request.method, &request.original.path_and_query);
        names.extend(extensions.get().into_iter().flat_map(|UploadedNames(names)| names.clone()));
        for name in names {
            // A service may ignore the case, or get the whole upload before it refuses one.
            match self.ownership(route, name.to_ascii_lowercase()).await {
                Ownership::Service => {}
                Ownership::Own => {
                    let message = format!(
                        "{name} is an own name, which the service must not get; add it to own_names of the route to publish it here"
                    );
                    return Some(refuse(request, &message));
                }
                Ownership::Unknown => {
                    let mut refusal = preset.refusal("", UNKNOWN_MESSAGE);
                    *refusal.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                    return Some(Ok(local_response(request, preset, refusal, Reason::OwnAnswer)));
                }
            }
        }
        None
    }

    /// Returns the `body` of a write that goes to the service, unless it may have an own name, as that of a hub's `repos/create` does.
    /// The error is the message of the refusal.
    pub(crate) fn check_names_in_body<'a>(
        &'a self,
        request: &'a ProxyRequest,
        body: RequestBody,
    ) -> BoxFuture<'a, Result<RequestBody, String>> {
        let route = &request.route;
        let path = percent_decode_str(as_client(request, "").path).decode_utf8_lossy();
        let find_names = match request.preset().and_then(|preset| preset.names_in_body(&path)) {
            Some(it) if !request.method.is_safe() && self.may_have_own_names(route) => it,
            _ => return Box::pin(ready(Ok(body))),
        };
        let body = timeout(route.settings.response_timeout, read_all(body, MAX_SEARCHED_BYTES));
        Box::pin(async move {
            let sent = body.await.ok().and_then(Result::ok).ok_or(UNREADABLE_MESSAGE)?;
            if !sent.is_empty() {
                let text = decode_audit(&request.headers, &sent, MAX_SEARCHED_BYTES);
                let document = text.and_then(|text| serde_json::from_slice(&text).ok());
                for name in find_names(&document.ok_or(UNREADABLE_MESSAGE)?) {
                    if self.is_own_name(route, name.clone()).await {
                        return Err(format!(
                            "{name} is an own name, which the service must not get; publish it here with straightway import"
                        ));
                    }
                    tokio::task::consume_budget().await;
                }
            }
            Ok(to_request_body(sent))
        })
    }
}
