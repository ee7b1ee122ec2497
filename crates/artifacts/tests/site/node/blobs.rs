//! The command's side of an import from a file or a folder, which sends the blobs that the node asks for.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use straightway_artifacts::bundle::BlobSource;
use straightway_mirrors::bundle::BundleBlob;
use straightway_proxy::transfer::{TransferError, TransferStream};

use crate::scenario::transfer::{Flaw, Medium, TransferWay};

/// A bundle arrives in pieces of this length.
const CHUNK_BYTES: usize = 64 << 10;
const TAR_BLOCK_BYTES: usize = 512;

/// How a node's commands transfer bundles.
#[derive(Default)]
pub(crate) struct Transfers {
    pub(crate) way: TransferWay,
    /// With the digest of its blob. Only the next import has it.
    pub(crate) flaw: Option<(&'static str, Flaw)>,
    /// The digests of the blobs that the last import has opened.
    opened: Arc<Mutex<BTreeSet<String>>>,
}

struct Blobs {
    by_digest: BTreeMap<String, Bytes>,
    is_sealed: bool,
    flaw: Option<(&'static str, Flaw)>,
    opened: Arc<Mutex<BTreeSet<String>>>,
}

impl Transfers {
    pub(crate) fn opened(&self) -> BTreeSet<String> {
        self.opened.lock().clone()
    }

    pub(super) fn source_for(&mut self, bundle: &Bytes) -> Option<Arc<dyn BlobSource>> {
        self.opened = Arc::default();
        let flaw = self.flaw.take();
        if self.way.medium == Medium::Pipe {
            return None;
        }
        Some(Arc::new(Blobs {
            by_digest: blobs_in(bundle),
            is_sealed: self.way.medium == Medium::Folder,
            flaw,
            opened: self.opened.clone(),
        }))
    }
}

impl BlobSource for Blobs {
    fn open<'a>(
        &'a self,
        blob: &'a BundleBlob,
    ) -> BoxFuture<'a, Result<TransferStream<'a>, TransferError>> {
        self.opened.lock().insert(blob.hex.clone());
        let mut bytes = self.by_digest[&blob.hex].to_vec();
        let middle = bytes.len() / 2;
        let mut failure = None;
        match self.flaw.filter(|(digest, _)| *digest == blob.hex) {
            Some((_, Flaw::Unreadable(_))) => {
                bytes.truncate(middle);
                failure = Some(Err(TransferError::Interrupted));
            }
            Some((_, Flaw::FlippedBit(_))) => bytes[middle] ^= 1,
            None => {}
        }
        let body = arriving(chunks(&bytes.into())).chain(stream::iter(failure)).boxed();
        Box::pin(std::future::ready(Ok(body)))
    }

    fn sealed_hash<'a>(&'a self, blob: &'a BundleBlob) -> BoxFuture<'a, Option<blake3::Hash>> {
        Box::pin(std::future::ready(
            self.is_sealed.then(|| blake3::hash(&self.by_digest[&blob.hex])),
        ))
    }
}

/// The blobs of a bundle, by the digests that their tar headers state.
pub(crate) fn blobs_in(bundle: &Bytes) -> BTreeMap<String, Bytes> {
    let mut blobs = BTreeMap::new();
    let mut rest = bundle.clone();
    while rest.first().is_some_and(|byte| *byte != 0) {
        let header = rest.split_to(TAR_BLOCK_BYTES);
        let [name, len] = [0..100, 124..136]
            .map(|field| str::from_utf8(&header[field]).expect("text").trim_matches(['\0', ' ']));
        let len = usize::from_str_radix(len, 8).expect("a length");
        let body = rest.split_to(len.next_multiple_of(TAR_BLOCK_BYTES)).slice(..len);
        if let Some(digest) = name.strip_prefix("blobs/sha256/").filter(|hex| !hex.is_empty()) {
            blobs.insert(digest.to_owned(), body);
        }
    }
    blobs
}

pub(super) fn chunks(bytes: &Bytes) -> impl Stream<Item = Bytes> + use<> {
    let chunks = bytes.chunks(CHUNK_BYTES).map(|chunk| bytes.slice_ref(chunk));
    stream::iter(chunks.collect::<Vec<_>>())
}

/// Lets other tasks run before each chunk, as a connection does.
pub(super) fn arriving<'a>(chunks: impl Stream<Item = Bytes> + Send + 'a) -> TransferStream<'a> {
    let delayed = chunks.then(|chunk| async {
        tokio::task::yield_now().await;
        Ok(chunk)
    });
    delayed.boxed()
}
