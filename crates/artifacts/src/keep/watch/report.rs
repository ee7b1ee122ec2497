//! Builds the health report entry for a kept item that has lost files. It does no I/O.
use std::collections::BTreeMap;

use straightway_ledger::{File, Text};
use straightway_proxy::Routes;

use super::census::ItemDamage;
use crate::fault::KeepFault;
use crate::keep::messages::KeepLoss;
use crate::keep::stored::locate_file;

/// Builds the health report entry for an eviction-protected artifact or path that has lost files. Set `has_refetch_failed` if the last
/// attempt to fetch them again failed. Returns `None` if clients are not affected.
pub(super) fn loss_of(
    routes: &Routes,
    damage: &ItemDamage,
    has_refetch_failed: bool,
) -> Option<KeepLoss> {
    let mut files = BTreeMap::<_, u64>::new();
    let mut lacks_pointer = false;
    for (file, is_blob) in &damage.lost_files {
        if let Some(pointer) =
            locate_file(routes, file).filter(|path| !is_blob && path.is_by_branch_or_tag())
        {
            // The missing response for a branch or tag counts as a loss only if the refetch failed or the node is offline. In other cases
            // the branch or tag may simply have moved to another version.
            lacks_pointer |= has_refetch_failed || pointer.is_offline();
        } else {
            let bytes = files.entry(body_key(file)).or_default();
            if *is_blob || file.blob.is_none() {
                *bytes = file.bytes;
            }
        }
    }
    for file in &damage.unrouted_files {
        files.entry(body_key(file)).or_default();
    }
    let bytes = files.values().copied().fold(0, u64::saturating_add);
    let files = (files.len() as u64).max(lacks_pointer.into());
    let fault = damage.fault.as_ref().filter(|fault| files == 0 || !fault.may_be_loss());
    (files > 0 && !damage.is_complete || fault.is_some()).then(|| KeepLoss {
        name: damage.name.to_string(),
        files,
        bytes,
        is_unrouted: !damage.unrouted_files.is_empty() || fault == Some(&KeepFault::Unrouted),
        fault: fault.map(ToString::to_string),
    })
}

/// Returns the cache key of the file's body. Used to count a file only once when several URLs share its body.
fn body_key(file: &File) -> &Text {
    file.blob.as_ref().unwrap_or(&file.key)
}
