//! Keeps the uploads of own names from the service, also if `own_names` no longer reserves them.
use std::collections::BTreeSet;

use http::{Extensions, StatusCode};

use super::own_names::OwnNames;
use crate::mirror::entries::MirrorResult;
use crate::mirror::responses::{local_response, refuse};
use crate::reason::Reason;
use crate::records::Ownership;
use crate::request::ProxyRequest;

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
}
