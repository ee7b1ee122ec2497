//! [`ImportDestination`]: the responses that an import stores, and whether the members have room for them.
use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use straightway_ledger::File;
use straightway_mirrors::bundle::ImportMode;
use straightway_proxy::ProxyRequest;
use straightway_proxy::transfer::{
    EntrySelector, ExpectedFile, FileShare, HolderCall, HolderClient, TransferError, TransferMirror,
};

use super::access::ImportAccess;

/// Estimated cache space that the metadata of one file takes in addition to the body.
const OVERHEAD_BYTES: u64 = 8 * 1024;
/// The headroom that an import needs to assign files to members by key hash. Each member must have room for this many times the bytes that
/// it would receive. Otherwise, files that are not protected from eviction are distributed by the members' capacity.
const FREE_SPACE_FACTOR: u64 = 2;

/// Where an import stores one response: the mirror, the path within it, and the form of the response.
#[derive(Debug, Clone)]
pub(super) struct ImportDestination {
    pub(super) site: Arc<TransferMirror>,
    pub(super) path: String,
    pub(super) form: EntrySelector,
    pub(super) is_own: bool,
}

impl ImportDestination {
    pub(super) fn request(&self) -> Result<ProxyRequest, TransferError> {
        self.site.request(&self.path, &self.form)
    }

    /// Builds the call that checks whether the response is stored. With `is_use`, the check counts as an access, which delays eviction.
    pub(super) fn presence_call(&self, is_use: bool) -> HolderCall {
        let file = match &self.form {
            EntrySelector::Bytes(digest, len) => Some(ExpectedFile {
                digest: Some(digest.to_string()),
                len: Some(*len),
                seen_at: None,
            }),
            _ => None,
        };
        HolderCall::Check { file, is_use }
    }

    /// The length of the response's body.
    pub(super) fn len(&self) -> u64 {
        if let EntrySelector::Bytes(_, len) = self.form { len } else { 0 }
    }
}

/// Assigns the bodies to members so that all bodies fit, and stores the result in `holders.placement`.
///
/// # Errors
/// The bodies do not fit, or a member does not respond.
pub(super) async fn place_bodies(
    holders: &mut HolderClient,
    access: &ImportAccess,
    bodies: &[&ImportDestination],
    mode: ImportMode,
) -> Result<(), TransferError> {
    holders.placement = access.files.import_placement(Vec::new()).await;
    // Only check for room if the bodies cannot be reassigned. A blobs-only import writes no artifact records, so requests will look for
    // each body only on the member that owns its key.
    if holders.placement.is_none() || mode == ImportMode::Blobs {
        return check_capacity(holders, access, bodies, 1).await;
    }
    match check_capacity(holders, access, bodies, FREE_SPACE_FACTOR).await {
        Err(error) if error.status() == StatusCode::INSUFFICIENT_STORAGE => {}
        outcome => return outcome,
    }
    let mut unkept_files = Vec::new();
    for body in bodies {
        let request = body.request()?;
        if !is_kept(access, &request) {
            let key = TransferMirror::stem_of(&request).into();
            unkept_files.push(File {
                key,
                bytes: body.len().saturating_add(OVERHEAD_BYTES),
                ..File::default()
            });
        }
        tokio::task::consume_budget().await;
    }
    holders.placement = access.files.import_placement(unkept_files).await;
    check_capacity(holders, access, bodies, 1).await
}

/// Checks that each member has room for the bytes assigned to it, multiplied by `headroom_factor`.
async fn check_capacity(
    holders: &HolderClient,
    access: &ImportAccess,
    bodies: &[&ImportDestination],
    headroom_factor: u64,
) -> Result<(), TransferError> {
    // Sum up the bytes for each member. Also track the member's longest body, because that body's route may limit the object length.
    let mut totals = BTreeMap::new();
    for body in bodies {
        let request = body.request()?;
        for (holder, share) in holders.shares(&request, body.len()) {
            let (total, longest_body) =
                totals.entry(holder).or_insert((FileShare::default(), body));
            // Do not count a kept file, because its space is already reserved.
            if !is_kept(access, &request) {
                total.bytes =
                    total.bytes.saturating_add(share.bytes).saturating_add(OVERHEAD_BYTES);
            }
            if share.object_len > total.object_len {
                total.object_len = share.object_len;
                *longest_body = body;
            }
        }
        tokio::task::consume_budget().await;
    }
    for (holder, (total, longest_body)) in totals {
        let call = HolderCall::Room {
            bytes: total.bytes.saturating_mul(headroom_factor),
            longest: total.object_len,
        };
        holders.send(holder, &longest_body.request()?, &call, None).await?;
    }
    Ok(())
}

fn is_kept(access: &ImportAccess, request: &ProxyRequest) -> bool {
    access.ledger.responses.is_kept_anywhere(request.key())
}
