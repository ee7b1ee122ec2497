//! [`Manifests`]: each pushed manifest is the import of one version, whose files are stored already.
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use straightway_ledger::{HoldOwner, ItemId};
use straightway_mirrors::bundle::BundleBlob;
use straightway_mirrors::push::{PushError, PushedImage, Reference};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason, RecordedFile};
use straightway_mirrors::{ArtifactName, Digest};
use straightway_proxy::transfer::{TransferError, collect};

use super::retention::Retainer;
use super::target::PushTarget;
use crate::bundle::{FileBytes, note_import, repository_of};
use crate::commands::commit::{KeepCommitter, TagSource};
use crate::commands::import::hold_of;
use crate::commands::records::{LedgerAdditions, paths_of};
use crate::commands::remove::Remover;
use crate::error::KeepError;
use crate::keep::{CommandLease, ResolvedPaths, resolve};
use crate::ledger::ReleaseFeature;
use crate::warm::KeepDuration;

/// The owner of the holds of pushes, in the form of a bundle's digest. So each further tag of an image renews one hold.
const HOLD_OWNER: &str = "00000000000000000000000000000000";

/// The manifests of one repository.
#[derive(Debug)]
pub struct Manifests<'a> {
    pub(super) target: &'a PushTarget<'a>,
    pub(super) committer: &'a KeepCommitter,
    pub(super) remover: &'a Remover,
    pub(super) retainer: &'a Arc<Retainer>,
}

/// A manifest that the repository has taken.
#[derive(Debug)]
pub struct PushedManifest {
    /// Its digest.
    pub digest: String,
    /// The digest of the manifest to which it is attached.
    pub subject: Option<String>,
}

impl Manifests<'_> {
    /// Publishes the manifest with these `bytes`, and keeps it for ever with all that it lists. After a tag, it applies the route's retention.
    ///
    /// # Errors
    /// The manifest is not valid, the repository lacks what it lists, or it cannot be kept.
    ///
    /// # Cancel safety
    /// The version and its tag are committed together or not at all.
    pub async fn put(
        &self,
        reference: &Reference,
        bytes: Vec<u8>,
    ) -> Result<PushedManifest, KeepError> {
        let PushTarget { access, site, requester, .. } = self.target;
        let mut image = PushedImage::new(reference, bytes)?;
        access.import.ledger.require_current().await?;
        let mut record = self.describe(&mut image).await?;
        access.import.ledger.require(ReleaseFeature::of_record(&record)).await?;
        note_import(site, &mut record).await;
        let repository = repository_of(site, &record);
        let pushed = PushedManifest {
            digest: record.version.clone(),
            subject: record.referrers.get(&record.version).map(|it| it.subject.clone()),
        };
        let is_tagged = !record.tags.is_empty();

        let manifest = record.files.first().ok_or(TransferError::Interrupted)?;
        let bytes = stream::iter([Ok(Bytes::copy_from_slice(image.manifest().1))]).boxed();
        let files = self.resolve(&record, false).await.files.into_values().collect();
        let mut lease = self.target.store(manifest, FileBytes::Unverified(bytes), files).await?;
        let outcome = Box::pin(self.commit(&mut lease, record)).await;
        lease.end().await;
        outcome?;

        access.push_lease.sweep().await;
        let retention = site.route().settings.mirror.as_ref().map(|mirror| &mirror.retention);
        if is_tagged && let Some(keep_last) = retention.and_then(|it| it.keep_last) {
            self.retainer.apply(repository, keep_last, requester).await;
        }
        Ok(pushed)
    }

    /// Removes a tag or a manifest, as `rm` does.
    ///
    /// # Errors
    /// Nothing has that name, or another manifest lists it.
    ///
    /// # Cancel safety
    /// The removal happens completely or not at all.
    pub async fn delete(&self, reference: &Reference) -> Result<(), KeepError> {
        let PushTarget { access, repository, requester, .. } = self.target;
        access.import.ledger.require_current().await?;
        let version = match reference {
            Reference::Tag(tag) => tag.clone(),
            Reference::Digest(digest) => {
                let digest = digest.to_string();
                if let Some(image) = self.image_that_lists(&digest)? {
                    return Err(PushError::Listed(digest, image).into());
                }
                digest
            }
        };
        let name = ArtifactName {
            kind: RecordKind::Docker.preset(),
            repository: (*repository).to_owned(),
            version: Some(version),
            is_beginning: false,
        };
        self.remover.remove(&name, false, requester).await.map(drop)
    }

    /// Whether something that the published manifest lists is lost, so that pushing it again would repair that.
    ///
    /// # Errors
    /// A member that may have a file does not answer.
    pub async fn has_lost_file(&self, reference: &Reference) -> Result<bool, KeepError> {
        let published_len = |name: String| self.target.published_len(&name);
        let Some(digest) = self.resolve_tag(reference) else { return Ok(false) };
        let Some(len) = published_len(format!("manifests/{digest}")) else { return Ok(false) };
        let Some(bytes) = self.read(&BundleBlob { hex: digest.hex(), len }).await? else {
            return Ok(false);
        };
        let mut image = PushedImage::new(&Reference::Digest(digest), bytes)?;
        match self.describe(&mut image).await {
            // An import may have left a platform out.
            Err(KeepError::Push(PushError::MissingBlob(digest))) => Ok(["blobs", "manifests"]
                .iter()
                .any(|folder| published_len(format!("{folder}/{digest}")).is_some())),
            outcome => outcome.map(|_| false),
        }
    }

    fn resolve_tag(&self, reference: &Reference) -> Option<Digest> {
        let PushTarget { access, site, repository, .. } = self.target;
        let tag = match reference {
            Reference::Digest(digest) => return Some(digest.clone()),
            Reference::Tag(tag) => tag,
        };
        let image =
            ArtifactRecord::new(RecordKind::Docker, (*repository).to_owned(), String::new());
        let ledger = access.import.ledger.read();
        let entry = ledger.tag(&repository_of(site, &image), tag).next()?;
        entry.signature.as_ref().unwrap_or(&entry.version).parse().ok()
    }

    /// Reads the manifests that `image` lists, and checks that the repository has all of its files.
    async fn describe(&self, image: &mut PushedImage) -> Result<ArtifactRecord, KeepError> {
        let target = self.target;
        while let Some(manifest) = image.next_wanted()? {
            let bytes = self.read(&manifest).await?;
            let bytes = bytes.ok_or_else(|| PushError::MissingBlob(manifest.digest_text()))?;
            image.add(manifest, bytes)?;
        }
        let record = image.record(target.repository)?;
        let blobs: Vec<_> = record.files.iter().filter(|file| file.media_type.is_none()).collect();
        let names: Vec<_> = blobs.iter().map(|file| file.name.clone()).collect();
        let lens = target.stored_lens(target.repository, &names).await?;
        match blobs.iter().zip(lens).find(|(file, len)| *len != Some(file.size)) {
            Some((file, _)) => Err(PushError::MissingBlob(file.digest.to_string()).into()),
            None => Ok(record),
        }
    }

    async fn read(&self, manifest: &BundleBlob) -> Result<Option<Vec<u8>>, KeepError> {
        let target = self.target;
        let digest = manifest.digest().ok_or(PushError::Digest)?;
        let file = RecordedFile::new(format!("manifests/{digest}"), manifest.len, digest);
        let lens = target.stored_lens(target.repository, std::slice::from_ref(&file.name)).await?;
        if lens != [Some(file.size)] {
            return Ok(None);
        }
        let bytes = target.read(target.repository, &file).await?;
        Ok(collect(bytes.map(|bytes| (file.size, bytes)), file.size).await)
    }

    async fn resolve(&self, record: &ArtifactRecord, asks_caches: bool) -> ResolvedPaths {
        let PushTarget { access, site, .. } = self.target;
        let paths = [paths_of(site.route(), site.host(), record, |_| true)];
        let caches = asks_caches.then_some(&*access.import.files);
        resolve(caches, &access.import.proxy.routes(), &paths).await.pop().unwrap_or_default()
    }

    async fn commit(
        &self,
        lease: &mut CommandLease,
        record: ArtifactRecord,
    ) -> Result<(), KeepError> {
        let PushTarget { access, site, .. } = self.target;
        let paths = lease.renew_during(self.resolve(&record, true)).await;
        // A removal may have come before the lease.
        if let Some(file) = paths.first_missing() {
            let digest = file.url.rsplit('/').next().unwrap_or_default();
            return Err(PushError::MissingBlob(digest.to_owned()).into());
        }
        let hold = hold_of(&record, HoldOwner::Bundle(HOLD_OWNER.into()), KeepDuration::Forever);
        let mut additions = LedgerAdditions::default();
        let ledger = &access.import.ledger;
        let addition =
            additions.add_record(&ledger.read(), site.route(), record, RecordReason::Imported);
        addition.files = paths.files.into_values().collect();
        addition.hold = Some(hold);
        let committing = self.committer.commit_with_lease(
            lease,
            additions,
            TagSource::Bundle,
            &paths.keys_with_bodies,
        );
        committing.await.map(drop)
    }

    /// The name of another version that has the manifest with this `digest` among its files.
    fn image_that_lists(&self, digest: &str) -> Result<Option<String>, TransferError> {
        let key = self.target.ledger_file(&format!("manifests/{digest}"), 0)?.key;
        let ledger = self.target.access.import.ledger.read();
        let mut ids = ledger.items_of(&key).map(|(id, _)| id);
        let other =
            ids.find(|id| matches!(id, ItemId::Version(_, version) if **version != *digest));
        Ok(other.map(ToString::to_string))
    }
}
