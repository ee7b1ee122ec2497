//! [`Commit`]: a commit of a model, with the date that its files have in a bucket.
use reqsign_core::time::Timestamp;
use serde::{Deserialize, Serialize};
use straightway_mirrors::is_commit;

/// The base for synthetic commit dates, in Unix seconds (in 2001). A commit without a known date gets this value plus an offset of up to
/// nine years, derived from its ID.
const SYNTHETIC_DATE_BASE_SECS: u32 = 1_000_000_000;

/// A commit of a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The commit's ID: 40 or 64 hexadecimal digits in lower case.
    pub id: String,
    /// The commit's date, in seconds since the Unix epoch.
    pub date_seconds: u32,
}

impl Commit {
    /// Parses a whole commit ID. Returns `None` for anything else, such as a branch or tag name.
    ///
    /// The date is derived from the ID, so that all members agree on it and clients that compare dates notice when the commit changes.
    pub fn from_id(revision: &str) -> Option<Self> {
        if !is_commit(revision) {
            return None;
        }
        let offset = u32::from_str_radix(revision.get(..7)?, 16).ok()?;
        Some(Self {
            id: revision.to_ascii_lowercase(),
            date_seconds: SYNTHETIC_DATE_BASE_SECS + offset,
        })
    }

    /// Parses the commit from the hub's JSON description of a revision. Uses `lastModified` as the date if it is present and in the past.
    pub fn from_revision_json(document: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Description {
            sha: String,
            last_modified: Option<String>,
        }
        let Description { sha, last_modified } = serde_json::from_slice(document).ok()?;
        let commit = Self::from_id(&sha)?;
        let date = last_modified.and_then(|date| date.parse::<Timestamp>().ok());
        // Ignore a date in the future, because the S3 client s5cmd skips files with such a date.
        let stated_seconds = date
            .filter(|date| *date < Timestamp::now())
            .and_then(|date| u32::try_from(date.as_second()).ok());
        Some(Self { date_seconds: stated_seconds.unwrap_or(commit.date_seconds), ..commit })
    }
}
