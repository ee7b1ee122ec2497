//! Validates combinations of settings, and runs the startup checks for `straightway check`.
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf, absolute};

use straightway_cache::CacheError;
use straightway_cluster::ClusterError;

use super::error::NodeError;
use crate::config::disks::missing_folder;
use crate::config::file::ConfigFile;
use crate::config::groups::{
    AccessSettings, ListenerSettings, LiveSettings, Settings, StorageSettings,
};
use crate::config::settings::TokenAccess;
use crate::config::space;
use crate::server::is_loopback;
use crate::server::tls::LoadedCertificate;
use crate::storage::Storage;

/// Runs the startup checks on the configuration and records the findings in `file`. Opens neither the cache nor a listener.
pub(crate) fn check_start(file: &mut ConfigFile) {
    file.check_token_files();
    let (Ok(node_settings), Ok(extra_settings)) =
        (file.options.settings(), file.more_options.settings())
    else {
        return;
    };
    let Settings { listeners, storage, peers, live, .. } =
        Settings::new(node_settings, extra_settings);
    if let Some(message) = live.routing.missing_url_error() {
        file.add_finding("mirror", message, false);
    }
    if let Err(error) = peers.list() {
        // A missing setting is only a warning, because a flag or an environment variable may supply it.
        let is_incomplete = peers.names.is_empty() || peers.secret.is_none();
        let key = if peers.names.is_empty() { "cluster_secret_file" } else { "cluster_peers" };
        file.add_finding(key, format!("cluster_peers {error}"), is_incomplete);
    }
    let cache_builder = || Storage::builder(&storage);
    if let Err(error) = cache_builder().check() {
        file.add_finding("block_size", error.to_string(), false);
    } else if let Some(Err(error)) = storage.size.map(|size| cache_builder().size(size).check()) {
        file.add_finding("size", error.to_string(), false);
    }
    for (key, warning) in space::warnings(&file.options, &storage.path) {
        file.add_finding(key, warning, true);
    }
    if let Some(Err(error)) = live.certificate.as_ref().map(LoadedCertificate::read) {
        let cause = error.source().map_or_default(|cause| format!(": {cause}"));
        file.add_finding("tls_cert", format!("{error}{cause}"), false);
    }
    if let Err(error) = check_admin_certificate(&listeners, &live) {
        file.add_finding("admin_tls", error.to_string(), true);
    }
    let Err(error) = check_exposure(&listeners, &live.access) else { return };
    let setting = match error {
        NodeError::Unreadable => "private",
        NodeError::AdminTls { .. } => "admin_tls",
        NodeError::Unprotected { address } if address == listeners.admin => "admin",
        NodeError::Unprotected { address } if Some(address) == listeners.monitor => "monitor",
        NodeError::Unprotected { address } if Some(address) == listeners.s3 => "s3",
        NodeError::Unprotected { address } if listeners.data.contains(&address) => "listen",
        NodeError::Unprotected { .. } => "listen_plain",
        _ if file.more_options.read_token_file.is_some() => "read_token_file",
        // An unnecessary `[[token]]` entry has already been reported as a warning.
        _ => return,
    };
    // Report this as a warning, because a flag or an environment variable may supply the missing setting.
    file.add_finding(setting, error.to_string(), true);
}

pub(super) fn check_admin_certificate(
    listeners: &ListenerSettings,
    live: &LiveSettings,
) -> Result<(), NodeError> {
    if listeners.admin_tls.is_some() && live.certificate.is_none() {
        return Err(NodeError::AdminTls {
            missing: "a certificate; give --tls-cert and --tls-key",
        });
    }
    Ok(())
}

/// Validates the access settings. Rejects private paths without a token, read tokens that cover no private path, and non-loopback listeners
/// without a token (unless `--insecure` is set, which does not hold for `--admin-tls`).
pub(super) fn check_exposure(
    listeners: &ListenerSettings,
    access: &AccessSettings,
) -> Result<(), NodeError> {
    if listeners.admin_tls.is_some()
        && access.tokens.iter().all(|token| token.access == TokenAccess::Read)
    {
        let missing = "a token that may write or administer; give --token-file";
        return Err(NodeError::AdminTls { missing });
    }
    let has_token = !access.tokens.is_empty();
    if !has_token && !access.private_paths.is_empty() {
        return Err(NodeError::Unreadable);
    }
    if access.tokens.iter().any(|token| token.is_needless(&access.private_paths)) {
        return Err(NodeError::NeedlessToken);
    }
    if access.insecure || has_token {
        return Ok(());
    }
    let ListenerSettings { data, plain_data: plain, admin, monitor, s3, .. } = listeners;
    let mut addresses = data.iter().chain(plain).chain([admin]).chain(monitor).chain(s3);
    match addresses.find(|address| !is_loopback(address)) {
        Some(address) => Err(NodeError::Unprotected { address: *address }),
        None => Ok(()),
    }
}

/// Refuses to start if the data directory is inside a cache disk's folder that does not exist, as when the disk is not mounted. The node
/// would lack its records of purges, and would create that folder on the wrong file system. A cluster member would also take a new
/// identity, and might found a second cluster.
pub(super) fn check_data_dir(storage: &StorageSettings, is_member: bool) -> Result<(), NodeError> {
    let data_dir = &storage.data_dir;
    let missing_folders: Vec<&Path> = storage.disks.iter().filter_map(missing_folder).collect();
    let Some(folder) = missing_folders.iter().find(|folder| is_inside(data_dir, folder)) else {
        return Ok(());
    };
    if is_member {
        let message = format!(
            "the folder {} is missing, and a member's identity belongs in {}; mount its disk. If the disk is new, create the folder. If it \
             is lost, also join the cluster again with --join TICKET or --cluster-peers",
            folder.display(),
            data_dir.display()
        );
        return Err(NodeError::Cluster(ClusterError::Config { what: message }));
    }
    // Without any disk, another data directory would not help. Opening the cache fails and names the file.
    if missing_folders.len() == storage.disks.len() {
        return Ok(());
    }
    let message = format!(
        "the folder {} is missing; mount its disk. If the disk is new, create the folder. To run without it, name another --data-dir and \
         repeat recent purges",
        folder.display()
    );
    let source = CacheError::Io {
        what: "opening the data directory",
        path: data_dir.clone(),
        source: io::Error::new(io::ErrorKind::NotFound, message),
    };
    Err(NodeError::Cache { act: "opened", source })
}

/// Whether `path` is `folder` or lies below it. Either may be relative, and neither has to exist.
fn is_inside(path: &Path, folder: &Path) -> bool {
    resolve(path).starts_with(resolve(folder))
}

/// Makes `path` absolute, and resolves symbolic links and `..` in the part of it that exists.
fn resolve(path: &Path) -> PathBuf {
    let path = absolute(path).unwrap_or_else(|_| path.to_owned());
    path.components().fold(PathBuf::new(), |parent, name| {
        let child = parent.join(name);
        child.canonicalize().unwrap_or(child)
    })
}
