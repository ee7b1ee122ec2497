//! Changes the tags and deprecations of an own package for a client that may publish it.
use std::sync::Arc;

use http::StatusCode;
use http::request::Parts;
use http_body_util::{BodyExt as _, Limited};
use straightway_mirrors::record::LabelEdit;
use straightway_proxy::Route;

use crate::auth::GuardedAction;
use crate::http::authorize::{authorize, requester};
use crate::http::exchange::{Exchange, ExchangePhase};
use crate::http::problem::Problem;
use crate::http::proxied::importing::on_transfer_thread;
use crate::http::request_body::RequestBody;

const MAX_VERSION_BYTES: usize = 1024;

/// Reads the version at which a tag is to point.
pub(super) async fn read_version(
    exchange: &Exchange,
    body: RequestBody,
) -> Result<String, Problem> {
    exchange.set_phase(ExchangePhase::Receiving);
    let received = Limited::new(body, MAX_VERSION_BYTES).collect().await;
    exchange.set_phase(ExchangePhase::Handling);
    let version = received.ok().and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    version.ok_or_else(|| {
        Problem::new(
            StatusCode::BAD_REQUEST,
            "the body must be a version in JSON, such as \"1.2.3\"",
        )
    })
}

/// Makes `edit` to the package `name` at `route`. If the future is dropped, that happens completely or not at all.
pub(super) async fn edit(
    exchange: &Exchange,
    route: Arc<Route>,
    parts: &Parts,
    name: String,
    edit: LabelEdit,
) -> Result<(), Problem> {
    let node = exchange.node().clone();
    // The answer would tell which versions the package has, also if the edit changes nothing.
    let files_path = format!("{}{name}/-/", route.settings.path);
    authorize(&node, &parts.headers, GuardedAction::Write(&files_path))?;
    let requester = requester(&node, &parts.headers, exchange.client_ip());
    let editing = async move {
        node.artifacts.labels.edit(&[route], &name, &edit, &requester).await.map(drop)
    };
    Ok(on_transfer_thread(editing).await??)
}
