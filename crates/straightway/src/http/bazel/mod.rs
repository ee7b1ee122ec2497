//! Bazel's HTTP cache (`--protocol bazel`). An action result is served only if all outputs that it refers to are still cached.
//!
//! Bazel stores results under `PREFIX/ac/HASH` and outputs under `PREFIX/cas/SHA256`. It assumes that a result's outputs exist, so a build
//! would fail if an output was evicted before its result.
mod result;

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use http::HeaderMap;
use straightway_buffer::Reason;

use crate::http::exchange::Exchange;
use crate::http::problem::Problem;
use crate::objects::ObjectLocation;

use result::{ActionOutputs, OutputDigest};

/// Maximum size of an action result or directory listing that is parsed. The outputs in larger ones are not checked.
const MAX_BYTES: u64 = 16 << 20;
/// Maximum number of files collected while expanding an action result's output directories. Beyond that, the result is served without
/// checking that its outputs exist.
const MAX_OUTPUTS: usize = 200_000;
/// Maximum number of output directories to check for an action result. A result with more is served unchecked.
const MAX_DIRECTORIES: usize = 1000;
/// Number of outputs to look up before yielding to the thread's other connections.
const LOOKUPS_PER_YIELD: usize = 256;
/// Maximum number of lookups for one read. A lookup is repeated after fetching the object from another member, or after a read error.
const MAX_LOOKUPS: usize = 3;

/// The SHA-256 of empty input. Clients neither upload nor download the empty output.
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Returns `false` if `key` holds a Bazel action result that refers to a missing output, and so must not be served. Returns `true`
/// otherwise, also for other keys and unparsable results. Marks the outputs as recently used.
pub(super) async fn is_complete(exchange: &Arc<Exchange>, key: &str) -> Result<bool, Problem> {
    let Some(outputs_prefix) = output_prefix_of(key) else { return Ok(true) };
    let Some(action_result) = read(exchange, key).await? else { return Ok(true) };
    let Some(ActionOutputs { mut files, directories }) = result::parse_outputs(&action_result)
    else {
        return Ok(true);
    };
    let prefix = &outputs_prefix;
    let directories: HashSet<OutputDigest> = directories.into_iter().collect();
    if directories.len() > MAX_DIRECTORIES {
        return Ok(true);
    }
    for tree in directories.iter().filter(|tree| !tree.is_empty()) {
        // The `Tree` message that lists a directory's files is itself an output, so it must exist too.
        files.push(*tree);
        let Some(tree_message) = read(exchange, &tree.key(prefix)).await? else { continue };
        match result::files_of_tree(&tree_message) {
            Some(tree_files) if files.len() + tree_files.len() <= MAX_OUTPUTS => {
                files.extend(tree_files);
            }
            _ => return Ok(true),
        }
    }
    let files: HashSet<OutputDigest> = files.into_iter().filter(|file| !file.is_empty()).collect();
    for (index, file) in files.into_iter().enumerate() {
        if index % LOOKUPS_PER_YIELD == LOOKUPS_PER_YIELD - 1 {
            // Yield explicitly. Lookups never wait while the metadata is in memory, so this loop could starve the thread's other
            // connections.
            tokio::task::yield_now().await;
        }
        if !exchange.node().objects.touch(&file.key(prefix)).await? {
            tracing::debug!(key, output = file.key(prefix), "an action result lacks an output");
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether `key` names the zero-length output, `cas/` followed by [`EMPTY_SHA256`].
pub(super) fn is_empty_output(key: &str) -> bool {
    key.strip_suffix(EMPTY_SHA256)
        .is_some_and(|prefix| prefix == "cas/" || prefix.ends_with("/cas/"))
}

/// Maps an action result's key to the key prefix of its outputs: `PREFIX/ac/HASH` becomes `PREFIX/cas/`. Returns `None` for other keys.
fn output_prefix_of(key: &str) -> Option<String> {
    let (folder, _) = key.rsplit_once('/')?;
    let prefix =
        folder.strip_suffix("ac").filter(|prefix| prefix.is_empty() || prefix.ends_with('/'))?;
    Some(format!("{prefix}cas/"))
}

/// Reads the whole object under `key` into memory. Returns `None` if it is missing, exceeds [`MAX_BYTES`] or cannot be stored on this node.
async fn read(exchange: &Arc<Exchange>, key: &str) -> Result<Option<Bytes>, Problem> {
    let objects = &exchange.node().objects;
    for _ in 0..MAX_LOOKUPS {
        match objects.find(key, &HeaderMap::new()).await? {
            ObjectLocation::Local(object, _) if object.len() > MAX_BYTES => return Ok(None),
            ObjectLocation::Local(object, description) => {
                match object.read(0..object.len(), Reason::SmallRead).await {
                    Ok(bytes) => return Ok(Some(bytes)),
                    Err(error) => objects.handle_read_error(description.as_ref(), error)?,
                }
            }
            ObjectLocation::Remote(remote) if remote.description().len() > MAX_BYTES => {
                return Ok(None);
            }
            ObjectLocation::Remote(remote) => {
                if !remote.copy_to_cache().await? {
                    return Ok(None);
                }
            }
            ObjectLocation::NotFound => return Ok(None),
        }
    }
    Ok(None)
}

impl OutputDigest {
    fn is_empty(&self) -> bool {
        self.size == 0
    }

    fn key(&self, prefix: &str) -> String {
        format!("{prefix}{}", HEXLOWER.encode(&self.sha256))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_lie_beside_results() {
        assert_eq!(output_prefix_of("ac/12").as_deref(), Some("cas/"));
        assert_eq!(output_prefix_of("a/b/ac/12").as_deref(), Some("a/b/cas/"));
        for other in ["cas/12", "ac", "a/mac/12", "ac/1/2"] {
            assert_eq!(output_prefix_of(other), None, "{other}");
        }
        assert!(
            is_empty_output(&format!("x/cas/{EMPTY_SHA256}")) && !is_empty_output(EMPTY_SHA256)
        );
    }
}
