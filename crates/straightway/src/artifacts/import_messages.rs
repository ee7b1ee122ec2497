//! The protocol of an import on demand. The node sends lines of JSON, and the command answers each read with its bare bytes, in order.
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The value of the `Upgrade` header.
pub(crate) const IMPORT_PROTOCOL: &str = "straightway-import";
/// How long either side of an import waits for its next bytes.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
/// Maximum length of one read.
pub(crate) const PIECE_BYTES: usize = 1 << 20;

/// A line from the node. `R` is the report of the import.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ImportMessage<R = ()> {
    Read {
        part: BundlePart,
        offset: u64,
        len: usize,
    },
    /// Shows the command and any proxy that the node is alive while it reads stored files back.
    Working,
    Done(R),
    Failed {
        status: u16,
        detail: String,
    },
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BundlePart {
    /// The archive in export order, through the tar header of its first file.
    Head,
    /// The content of the blob with this hex digest.
    Blob(String),
    /// The seal of a blob under the key at `key_path`, or zeros if the command cannot make one.
    Seal { blob: String, key_path: String },
}
