//! [`PushTarget`]: the blobs of one repository.
//!
//! A repository has a blob if both its name entry there and the whole body are stored. Only bytes or a mount make that entry, so a digest
//! alone opens nothing.
use std::sync::Arc;

use futures_util::future::try_join_all;
use http::{HeaderMap, Method, StatusCode};
use straightway_ledger::{Action, Command, Discard, File, LeasePhase, Removal};
use straightway_mirrors::Digest;
use straightway_mirrors::bundle::BundleBlob;
use straightway_mirrors::push::PushError;
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::{Completeness, KeepablePath};
use straightway_proxy::transfer::{
    BundleOperator, EntrySelector, HolderCall, HolderClient, TransferError, TransferMirror,
    TransferStream,
};
use straightway_proxy::{ClientInfo, Proxy, ProxyRequest};

use crate::bundle::{FileBytes, FileImport, ImportAccess, has_proof};
use crate::error::KeepError;
use crate::keep::{CommandLease, IncompleteBodyPolicy, Leases, Leftovers, PushLease, PushedBlob};
use crate::ledger::{Requester, role_of};

/// Maximum number of name entries that are looked up at once.
const MAX_CONCURRENT_LOOKUPS: usize = 16;

/// What the blobs of pushes can touch.
#[derive(Debug)]
pub(super) struct BlobAccess {
    pub(super) import: ImportAccess,
    pub(super) leases: Arc<Leases>,
    pub(super) leftovers: Arc<Leftovers>,
    pub(super) push_lease: PushLease,
}

/// One repository, as one request of a push sees it. All methods are cancel-safe.
#[derive(Debug)]
pub struct PushTarget<'a> {
    pub(super) access: &'a BlobAccess,
    pub(super) proxy: &'a Proxy,
    pub(super) site: Arc<TransferMirror>,
    pub(super) holders: HolderClient,
    pub(super) operator: &'a BundleOperator,
    pub(super) requester: &'a Requester,
    pub(super) repository: &'a str,
}

impl PushTarget<'_> {
    /// Whether an own version of the repository lists the blob. Does not wait.
    pub fn is_published(&self, digest: &Digest) -> bool {
        let Ok(path) = self.locate(self.repository, &blob_name(digest)) else { return false };
        self.access.import.ledger.read().items_of(&path.stem()).any(|(_, item)| item.is_own())
    }

    /// Whether the repository has the blob, also if no manifest lists it yet.
    ///
    /// # Errors
    /// A member that may have it does not answer.
    pub async fn has_blob(&self, digest: &Digest) -> Result<bool, KeepError> {
        Ok(self.stored_blob(digest).await?.is_some())
    }

    /// As [`Self::has_blob`], and sees to it that the blob is still there for the manifest.
    ///
    /// # Errors
    /// The ledger takes no change now, or a member does not answer.
    pub async fn promise_blob(&self, digest: &Digest) -> Result<bool, KeepError> {
        let Some(file) = self.stored_blob(digest).await? else { return Ok(false) };
        match self.lease_stored(&file).await {
            // The client then learns the reason from its upload.
            Err(error) if error.is_out_of_space() => Ok(false),
            Err(error) => Err(error),
            // A removal may have come before the lease.
            Ok(()) => self.has_blob(digest).await,
        }
    }

    /// Sees to it that a published blob outlasts its images for a while. Some clients ask for blobs before they log in for their push.
    ///
    /// # Errors
    /// The ledger takes no change now.
    pub async fn promise_if_published(&self, digest: &Digest) -> Result<(), KeepError> {
        match self.published_len(&blob_name(digest)) {
            Some(len) => self.lease_stored(&blob_file(digest, len)).await,
            None => Ok(()),
        }
    }

    /// Gives the repository a blob that `source` has for all clients of the mirror. Returns `false` if it is not stored like that. The
    /// service is never asked.
    ///
    /// # Errors
    /// The blob cannot be kept, or the ledger takes no change now.
    pub async fn mount(&self, digest: &Digest, source: &str) -> Result<bool, KeepError> {
        let name = blob_name(digest);
        if !self.is_served(&format!("{source}/{name}")).await {
            return Ok(false);
        }
        let lens = self.stored_lens(source, &[name]).await;
        let Ok(&[Some(len)]) = lens.as_deref() else { return Ok(false) };
        let file = blob_file(digest, len);
        let blob = self.pushed_blob(&file)?;
        let ledger = &self.access.import.ledger;
        // A body that is merely cached may never have been checked as a whole.
        let bytes = if blob.file.blob.as_ref().is_some_and(|body| ledger.read().is_held(body)) {
            FileBytes::Stored
        } else {
            match self.read(source, &file).await? {
                Some(bytes) => FileBytes::Unverified(bytes),
                None => return Ok(false),
            }
        };
        match self.store_blob(&file, bytes, blob).await {
            Err(KeepError::Push(_)) => Ok(false),
            Err(error) => Err(error),
            Ok(()) => self.has_blob(digest).await,
        }
    }

    /// Stores `file`, and leaves it in the member's lease as `blob`.
    pub(super) async fn store_blob(
        &self,
        file: &RecordedFile,
        bytes: FileBytes<'_>,
        blob: PushedBlob,
    ) -> Result<(), KeepError> {
        let lease = self.store(file, bytes, blob.files().cloned().collect()).await?;
        let outcome = self.access.push_lease.add(blob).await;
        lease.end().await;
        outcome
    }

    /// Leases `files`, and stores `file`, which is one of them.
    pub(super) async fn store(
        &self,
        file: &RecordedFile,
        bytes: FileBytes<'_>,
        files: Vec<File>,
    ) -> Result<CommandLease, KeepError> {
        let BlobAccess { import, leases, leftovers, .. } = self.access;
        import.members.detect_unreachable().await;
        import.ledger.require_current().await?;
        let blob = BundleBlob { hex: file.digest.hex(), len: file.size };
        let file_import = self.import_of(file).await;
        let lease = match leases.begin(self.requester, LeasePhase::Storing, files).await {
            Ok(lease) => lease,
            Err(error) => return Err(self.after_refusal(error).await),
        };
        let storing = async {
            Box::pin(leftovers.clear(&lease, IncompleteBodyPolicy::Drop)).await?;
            match Box::pin(file_import.run(&blob, bytes, &lease.unfinished_keys)).await {
                Err(error) if error.status() == StatusCode::BAD_REQUEST => {
                    Err(PushError::WrongDigest(file.digest.to_string()).into())
                }
                Err(error) if error.status() == StatusCode::INSUFFICIENT_STORAGE => {
                    Err(KeepError::NoSpace(error.to_string()))
                }
                outcome => Ok(outcome?),
            }
        };
        match lease.renew_during(storing).await {
            Ok(()) => Ok(lease),
            Err(error) => {
                lease.end().await;
                Err(self.after_refusal(error).await)
            }
        }
    }

    /// The length of each file with one of these `names`, if `repository` has it.
    pub(super) async fn stored_lens(
        &self,
        repository: &str,
        names: &[String],
    ) -> Result<Vec<Option<u64>>, KeepError> {
        let mut body_keys = Vec::new();
        for name in names {
            body_keys.push(self.locate(repository, name)?.body_stem());
        }
        let bodies = self.access.import.files.contents(&body_keys).await;
        let files: Vec<_> = names.iter().zip(bodies).collect();
        let mut lens = Vec::new();
        for batch in files.chunks(MAX_CONCURRENT_LOOKUPS) {
            let lookups = batch.iter().map(|(name, body)| async move {
                let is_stored = body.part == Completeness::Body
                    && self.has_name(repository, name, body.bytes).await?;
                Ok::<_, KeepError>(is_stored.then_some(body.bytes))
            });
            lens.extend(try_join_all(lookups.collect::<Vec<_>>()).await?);
        }
        Ok(lens)
    }

    /// The length of the file with this `name`, if a version of the repository lists it.
    pub(super) fn published_len(&self, name: &str) -> Option<u64> {
        let key = self.locate(self.repository, name).ok()?.stem();
        self.access.import.ledger.read().files_of(&key).next().map(|file| file.bytes)
    }

    /// Opens the body of a file that `repository` has.
    pub(super) async fn read(
        &self,
        repository: &str,
        file: &RecordedFile,
    ) -> Result<Option<TransferStream<'static>>, TransferError> {
        let path = format!("{repository}/{}", file.name);
        let request = self.site.request(&path, &EntrySelector::of(file))?;
        Ok(self.holders.ask(&request, HolderCall::Read).await?.map(|(_, bytes)| bytes))
    }

    /// Asks for the deletion of `marks`, which ends the wait of their blobs at all members.
    pub(super) async fn end_waits(&self, marks: Vec<File>) -> Result<(), KeepError> {
        let discards = marks.into_iter().map(|mark| Discard::Stem(mark.key)).collect();
        let command = Command::Remove(Removal { discards, ..Removal::default() });
        let stamp = Requester::default().stamp(now_ms());
        self.access.import.ledger.commit(stamp, Action::Commit(None, command)).await?;
        self.access.push_lease.sweep().await;
        Ok(())
    }

    pub(super) fn pushed_blob(&self, file: &RecordedFile) -> Result<PushedBlob, TransferError> {
        let file = self.ledger_file(&file.name, file.size)?;
        Ok(PushedBlob { file, mark: self.repository_mark()?, note: None })
    }

    /// The ledger's entry for the file with this `name` in the repository.
    pub(super) fn ledger_file(&self, name: &str, bytes: u64) -> Result<File, TransferError> {
        let path = self.locate(self.repository, name)?;
        let key = path.stem();
        let node_path = format!("{}{}/{name}", self.site.route().settings.path, self.repository);
        Ok(File {
            blob: path.blob_key(None).map(Into::into),
            bytes,
            url: format!("{}{node_path}", self.site.host()).into(),
            role: role_of(self.repository, &key, &node_path, path.is_document()),
            key: key.into(),
            ..File::default()
        })
    }

    /// The mark of all blobs that wait in this repository. Nothing is stored under it.
    fn repository_mark(&self) -> Result<File, TransferError> {
        self.ledger_file("tags/list?upload", 0)
    }

    /// Frees the room of the repository's waiting blobs if `error` is for lack of room, because their push has failed with it.
    async fn after_refusal(&self, error: KeepError) -> KeepError {
        if error.is_out_of_space()
            && let Ok(mark) = self.repository_mark()
            && let Err(error) = self.end_waits(vec![mark]).await
        {
            tracing::warn!(self.repository, %error, "the blobs of a refused push still take room");
        }
        error.prefixed_with("nothing is pushed")
    }

    async fn stored_blob(&self, digest: &Digest) -> Result<Option<RecordedFile>, KeepError> {
        let lens = self.stored_lens(self.repository, &[blob_name(digest)]).await?;
        Ok(lens.into_iter().flatten().next().map(|len| blob_file(digest, len)))
    }

    async fn lease_stored(&self, file: &RecordedFile) -> Result<(), KeepError> {
        let BlobAccess { import, leases, push_lease, .. } = self.access;
        import.ledger.require_majority()?;
        let blob = self.pushed_blob(file)?;
        if blob.file.keys().any(|(key, _)| import.ledger.read().claim(key).is_none()) {
            leases.check_capacity(LeasePhase::Storing, std::slice::from_ref(&blob.file)).await?;
        }
        push_lease.add(blob).await
    }

    async fn has_name(&self, repository: &str, name: &str, len: u64) -> Result<bool, KeepError> {
        let path = format!("{repository}/{name}");
        let proof = self.site.request(&path, &EntrySelector::Name)?;
        if self.operator.route.is_some() {
            self.site.require_unshared(&proof)?;
        }
        if has_proof(&self.holders, &proof).await? {
            return Ok(true);
        }
        // Once a route has got credentials, clients read its earlier files under their former keys, and so would never send them again.
        let Some(digest) = TransferMirror::digest_in(&proof) else { return Ok(false) };
        if name != blob_name(&digest)
            || repository != self.repository
            || !self.is_served(&path).await
        {
            return Ok(false);
        }
        let file = blob_file(&digest, len);
        let blob = BundleBlob { hex: digest.hex(), len };
        let naming = self.import_of(&file).await;
        Box::pin(naming.run(&blob, FileBytes::Stored, &parking_lot::Mutex::default())).await?;
        Ok(true)
    }

    /// Whether a client without a login for the service gets the file at `path`.
    async fn is_served(&self, path: &str) -> bool {
        let route = self.site.route();
        let Ok(uri) = format!("{}{path}", route.settings.path).parse() else { return false };
        let client = ClientInfo { token: self.operator.token.clone(), ..ClientInfo::default() };
        let host = self.site.host();
        let request =
            ProxyRequest::new(route.clone(), host, Method::GET, uri, HeaderMap::new(), client);
        self.proxy.can_serve(&Arc::new(request)).await == Some(true)
    }

    async fn import_of(&self, file: &RecordedFile) -> FileImport {
        let image = ArtifactRecord {
            files: vec![file.clone()],
            is_own: true,
            ..ArtifactRecord::new(RecordKind::Docker, self.repository.to_owned(), String::new())
        };
        let is_for_one_route = self.operator.route.is_some();
        FileImport::new(
            (self.proxy, &self.access.import),
            is_for_one_route,
            (self.site.clone(), image),
        )
        .await
    }

    fn locate(&self, repository: &str, name: &str) -> Result<KeepablePath, TransferError> {
        let path = format!("{repository}/{name}");
        KeepablePath::relative_to(self.site.route(), &path).ok_or(TransferError::NotServed(path))
    }
}

pub(super) fn blob_file(digest: &Digest, len: u64) -> RecordedFile {
    RecordedFile {
        blob: Some(digest.hex()),
        ..RecordedFile::new(blob_name(digest), len, digest.clone())
    }
}

fn blob_name(digest: &Digest) -> String {
    format!("blobs/{digest}")
}
