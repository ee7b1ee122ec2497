//! [`NodeAddresses`], the response of `/api/listeners`. CLI commands use it to check that a node was started with their configuration file.
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use straightway_mirrors::Sha256;

use crate::config::groups::ListenerSettings;
use crate::config::options::DEFAULT_FILE;
use crate::config::sources::ConfigSources;

/// The data listeners of a running node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeAddresses {
    /// A hash that identifies the configuration file with which the node was started. See [`config_id`].
    pub(crate) config_id: Option<String>,
    pub(crate) http: Vec<SocketAddr>,
    pub(crate) https: Vec<SocketAddr>,
}

impl NodeAddresses {
    pub(crate) fn new(
        sources: Option<&ConfigSources>,
        bound_listeners: &ListenerSettings,
        is_encrypted: bool,
    ) -> Self {
        let file =
            sources.map(|sources| sources.file.as_deref().unwrap_or(Path::new(DEFAULT_FILE)));
        let config_id = file.and_then(|file| config_id(file).ok());
        if is_encrypted {
            Self {
                config_id,
                http: bound_listeners.plain_data.clone(),
                https: bound_listeners.data.clone(),
            }
        } else {
            let http =
                bound_listeners.data.iter().chain(&bound_listeners.plain_data).copied().collect();
            Self { config_id, http, https: Vec::new() }
        }
    }
}

/// Returns a stable ID for a configuration file: a hash of its path and its directory's device and inode. The ID survives an editor
/// replacing the file, and differs for the same path in another container.
pub(crate) fn config_id(file: &Path) -> io::Result<String> {
    let canonical_path = file.canonicalize()?;
    let folder_metadata = canonical_path.parent().ok_or(io::ErrorKind::IsADirectory)?.metadata()?;
    let identity =
        format!("{} {} {}", folder_metadata.dev(), folder_metadata.ino(), canonical_path.display());
    Ok(HEXLOWER.encode(&Sha256::digest(identity)))
}
