//! The JSON of `POST /api/verify`.
use serde::{Deserialize, Serialize};
use straightway_artifacts::commands::VerifyReport;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VerifyRequest {
    /// The names of the artifacts to verify, or prefixes of names.
    pub(crate) names: Vec<String>,
}

/// One line of the streamed verification response. The last line is a report or an error.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VerifyLine {
    Progress { done_bytes: u64, total_bytes: u64 },
    Report(VerifyReport),
    Error(String),
}
