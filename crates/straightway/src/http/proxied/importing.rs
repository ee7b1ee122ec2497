//! What uploads of packages and pushes of images share, as imports that a client of a mirror asks for.
use http::header::AUTHORIZATION;
use http::request::Parts;
use straightway_proxy::Route;
use straightway_proxy::transfer::BundleOperator;
use tokio::task::JoinSet;

use crate::http::problem::Problem;
use crate::http::route_choice::host_of;
use crate::state::NodeState;
use crate::transfer_threads;

pub(super) fn operator_for(node: &NodeState, route: &Route, parts: &Parts) -> BundleOperator {
    // Naming the route makes the import fail if another one would serve the file too, which matters only if their readers may differ.
    let may_be_restricted = node.tokens.has_mixed_rights("/") || node.client_lists.is_configured();
    let needs_token = node.tokens.has_private_paths();
    BundleOperator {
        host: host_of(&parts.uri, &parts.headers).to_owned(),
        route: may_be_restricted.then(|| route.name().to_string()),
        token: if needs_token { parts.headers.get(AUTHORIZATION).cloned() } else { None },
        ..BundleOperator::default()
    }
}

/// Runs `work` apart from the network threads. Dropping the future cancels it.
pub(super) async fn on_transfer_thread<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Problem> {
    let threads = transfer_threads::handle()
        .map_err(|error| Problem::busy(format!("the node cannot start threads: {error}")))?;
    let mut task = JoinSet::new();
    task.spawn_on(work, &threads);
    let output = task.join_next().await.and_then(Result::ok);
    output.ok_or_else(|| Problem::busy("the upload was interrupted; send it again"))
}
