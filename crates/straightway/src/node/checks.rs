//! Rules that several settings have to obey together, and the checks of a start for `straightway check`.
use std::error::Error;

use straightway_cache::RawDiskCache;

use crate::config::file::ConfigFile;
use crate::config::settings::{MoreSettings, NodeSettings};
use crate::server::is_loopback;
use crate::server::tls::Renewed;

use super::error::NodeError;

/// Adds the faults that a start with this file would meet. Opens neither the cache nor a listener.
pub(crate) fn check_start(file: &mut ConfigFile) {
    let (Ok(settings), Ok(more)) = (file.options.settings(), file.more.settings()) else { return };
    let cache = || RawDiskCache::builder(&settings.cache).block_size(settings.block_size);
    if let Err(error) = cache().check() {
        file.add_finding("block_size", error.to_string(), false);
    } else if let Err(error) = cache().size(settings.size).check() {
        file.add_finding("size", error.to_string(), false);
    }
    if let Some(Err(error)) = settings.tls.as_ref().map(Renewed::read) {
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        file.add_finding("tls_cert", format!("{error}{cause}"), false);
    }
    let Err(error) = check_exposure(&settings, &more) else { return };
    let setting = match error {
        NodeError::Unreadable => "private",
        NodeError::Unprotected { address } if address == settings.admin => "admin",
        NodeError::Unprotected { address } if settings.listen.contains(&address) => "listen",
        NodeError::Unprotected { .. } => "listen_plain",
        _ if file.more.read_token_file.is_some() => "read_token_file",
        // A needless `[[token]]` has its warning already.
        _ => return,
    };
    // Only a warning, because the missing setting may come from a flag or a variable.
    file.add_finding(setting, error.to_string(), true);
}

/// The origins of pages that may talk to the node.
pub(super) fn pages(settings: &NodeSettings, more: &MoreSettings) -> Vec<String> {
    // `--origins *` has never allowed anything.
    let older = settings.origins.iter().filter(|page| *page != "*");
    older.chain(&more.allow_origins).cloned().collect()
}

pub(super) fn check_exposure(
    settings: &NodeSettings,
    more: &MoreSettings,
) -> Result<(), NodeError> {
    let has_token = settings.token.is_some() || !more.tokens.is_empty();
    if !has_token && !more.private.is_empty() {
        return Err(NodeError::Unreadable);
    }
    if more.tokens.iter().any(|token| token.is_needless(&more.private)) {
        return Err(NodeError::NeedlessToken);
    }
    if settings.insecure || has_token {
        return Ok(());
    }
    let mut addresses = settings.listen.iter().chain(&more.listen_plain).chain([&settings.admin]);
    match addresses.find(|address| !is_loopback(address)) {
        Some(address) => Err(NodeError::Unprotected { address: *address }),
        None => Ok(()),
    }
}
