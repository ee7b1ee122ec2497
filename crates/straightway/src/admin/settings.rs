//! `/api/config`: the settings that can change while the node runs.
//!
//! PATCH changes the given settings and returns all of them. Unknown names are errors, so that a typing mistake does not look
//! like success. POST makes the node read its configuration again, as SIGHUP does.
use std::sync::Arc;

use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use serde::{Deserialize, Serialize};
use straightway_cache::ZeroCopyConfig;

use super::messages::{AdminBody, json_response, read_json};
use crate::http::problem::Problem;
use crate::state::NodeState;
use crate::state::reload::ReloadError;

/// The response of `/api/config`: the current values of the settings that can change at run time.
#[derive(Debug, Serialize)]
pub(super) struct SettingsResponse {
    mmap_threshold: usize,
    enable_sendfile: bool,
    adaptive: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsPatch {
    mmap_threshold: Option<usize>,
    enable_sendfile: Option<bool>,
    adaptive: Option<bool>,
}

/// Handles `GET /api/config`.
pub(super) fn current(node: &NodeState) -> SettingsResponse {
    let ZeroCopyConfig { mmap_threshold, enable_sendfile, adaptive } =
        node.storage.zero_copy(None).config();
    SettingsResponse { mmap_threshold, enable_sendfile, adaptive }
}

/// Handles `PATCH /api/config`.
pub(super) async fn change(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
) -> Result<Response<AdminBody>, Problem> {
    let change: SettingsPatch = read_json(request).await?;
    let manager = node.storage.zero_copy(None);
    let old_config = manager.config();
    node.storage.set_zero_copy(ZeroCopyConfig {
        mmap_threshold: change.mmap_threshold.unwrap_or(old_config.mmap_threshold),
        enable_sendfile: change.enable_sendfile.unwrap_or(old_config.enable_sendfile),
        adaptive: change.adaptive.unwrap_or(old_config.adaptive),
    });
    tracing::info!(settings = ?manager.config(), "settings changed");
    json_response(&current(node))
}

/// Handles `POST /api/config` by reloading the settings.
pub(super) async fn reload(node: &NodeState) -> Result<Response<AdminBody>, Problem> {
    match node.reload_handle.request_reload().await {
        Ok(report) => json_response(&report),
        Err(error @ ReloadError::Busy) => Err(Problem::busy(error.to_string())),
        Err(error) => {
            let mut detail = error.to_string();
            let mut cause = std::error::Error::source(&error);
            while let Some(source) = cause {
                detail.extend([": ", &source.to_string()]);
                cause = source.source();
            }
            Err(Problem::new(StatusCode::CONFLICT, detail))
        }
    }
}
