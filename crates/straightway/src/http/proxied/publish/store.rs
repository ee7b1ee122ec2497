//! Imports an uploaded package as a bundle with one file, which makes it one change of the ledger.
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use http::request::Parts;
use straightway_artifacts::KeepError;
use straightway_artifacts::commands::{ImportPurpose, ImportRequest, ImportRights};
use straightway_mirrors::bundle::{END_OF_ARCHIVE, EntryName, ImportMode, padding};
use straightway_mirrors::package::bundle_of_packages;
use straightway_mirrors::record::ArtifactRecord;
use straightway_proxy::transfer::{TransferError, TransferStream};
use straightway_proxy::{Proxy, Route};

use crate::auth::GuardedAction;
use crate::http::authorize::{authorize, requester};
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;
use crate::http::proxied::importing::{on_transfer_thread, operator_for};
use crate::http::proxied::spool::SpooledRange;

/// Publishes `package` at `route`. If the future is dropped, that happens completely or not at all.
pub(super) async fn publish(
    exchange: &Exchange,
    proxy: &Arc<Proxy>,
    route: &Route,
    parts: &Parts,
    mut package: ArtifactRecord,
    archive: SpooledRange,
) -> Result<(), Problem> {
    let node = exchange.node().clone();
    let proxy = proxy.clone();
    let headers = parts.headers.clone();
    let requester = requester(&node, &headers, exchange.client_ip());
    package.mirror = Some(route.settings.path.clone());
    let operator = operator_for(&node, route, parts);
    let import = async move {
        let name = package.name();
        let may_write = |path: &str| authorize(&node, &headers, GuardedAction::Write(path)).is_ok();
        let request = ImportRequest {
            operator: &operator,
            requester: &requester,
            rights: ImportRights::OwnNames(&may_write),
            mode: ImportMode::Artifacts,
            keep: None,
            skips_missing: false,
            purpose: ImportPurpose::Upload,
            is_dry_run: false,
        };
        let outcome =
            node.artifacts.importer.import(&proxy, request, bundle_of(package, archive)?).await;
        match &outcome {
            Ok((report, _)) => tracing::info!(name, bytes = report.bytes, "published"),
            Err(error) => tracing::warn!(name, %error, "an upload has failed"),
        }
        outcome.map(drop).map_err(problem_of)
    };
    on_transfer_thread(import).await?
}

fn bundle_of(
    package: ArtifactRecord,
    archive: SpooledRange,
) -> Result<TransferStream<'static>, Problem> {
    let contents = bundle_of_packages(vec![package])?;
    let mut head = contents.head();
    let mut tail = END_OF_ARCHIVE.to_vec();
    if let Some(blob) = contents.blobs.first() {
        head.extend(EntryName::Blob(blob.hex.clone()).header(blob.len));
        tail.extend(padding(blob.len));
    }
    let [head, tail] = [head, tail].map(|bytes| stream::iter([Ok(Bytes::from(bytes))]));
    let content = archive.into_chunks().map_err(|_| TransferError::Interrupted);
    Ok(head.chain(content).chain(tail).boxed())
}

/// Uses 409 only for a file that exists, because `--skip-existing` takes each 409 for success.
fn problem_of(error: KeepError) -> Problem {
    let exists =
        matches!(error, KeepError::Conflict(_) | KeepError::Transfer(TransferError::Overtaken(_)));
    let problem = Problem::from(error);
    if problem.status() == StatusCode::CONFLICT && !exists {
        return Problem::new(StatusCode::UNPROCESSABLE_ENTITY, problem.into_detail());
    }
    problem
}
