//! [`FileImport`]: stores one file of an image, as the import of a bundle with only that file would.
use straightway_mirrors::bundle::{BundleBlob, ImportMode};
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{TransferError, TransferStream};

use super::access::ImportAccess;
use super::reuse::RecordWithMirror;
use super::store::{BundleStore, UnfinishedKeys};

/// The bytes of a file to store.
pub(crate) enum FileBytes<'a> {
    /// They must be checked against the file's digest, even if that is stored.
    Unverified(TransferStream<'a>),
    /// The node has computed their digest, and their source notices any damage since.
    Hashed(TransferStream<'a>),
    /// The body is stored, and only lacks this name.
    Stored,
}

pub(crate) struct FileImport {
    store: BundleStore,
    /// Its only file is the one to store.
    image: [RecordWithMirror; 1],
}

impl FileImport {
    /// Call this before the file is leased.
    pub(crate) async fn new(
        (proxy, access): (&Proxy, &ImportAccess),
        is_for_one_route: bool,
        image: RecordWithMirror,
    ) -> Self {
        let image = [image];
        let mut store = BundleStore::new(proxy, access, is_for_one_route);
        store.record_known_keys(&image, ImportMode::Artifacts).await;
        Self { store, image }
    }

    /// Stores the body unless an intact copy exists, and then its name.
    pub(crate) async fn run(
        mut self,
        blob: &BundleBlob,
        bytes: FileBytes<'_>,
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        if !matches!(bytes, FileBytes::Stored) {
            self.store.plan(&self.image, ImportMode::Artifacts).await?;
        }
        match bytes {
            FileBytes::Unverified(bytes) => {
                self.store.store_blob(blob, bytes, unfinished_keys).await?;
            }
            FileBytes::Hashed(bytes) => {
                self.store.store_hashed(blob, bytes, unfinished_keys).await?;
            }
            FileBytes::Stored => {}
        }
        self.store.store_names(&self.image).await.map(drop)
    }
}
