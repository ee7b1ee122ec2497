//! [`DescribingFiles`]: the stored files from which a version's description is read.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{Extensions, HeaderMap, Method};
use straightway_mirrors::{
    Description, DescriptionReader, Family, read_card_description, read_image_description,
};
use straightway_proxy::transfer::BundleOperator;
use straightway_proxy::{ClientInfo, Proxy, ProxyBody, ProxyRequest};

use crate::stored::reader::StoredReader;
use crate::stored::{Artifact, ArtifactFile};

/// Longer files are passed over, because an archive is read into memory.
const MAX_FILE_BYTES: u64 = 32 << 20;

/// The name, the content and the reader of each file that describes a version. There are at most two.
#[derive(Debug)]
pub struct DescribingFiles(Vec<(String, Vec<u8>, DescriptionReader)>);

impl DescribingFiles {
    /// Reads the files from the caches, and never asks an origin. The caller must have checked that its client may read `artifact`.
    #[inline(never)]
    pub fn read<'a>(
        proxy: &'a Arc<Proxy>,
        operator: &'a BundleOperator,
        artifact: &'a Artifact,
    ) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            let stored = StoredReader::new(proxy, operator);
            let mut files = Vec::new();
            for (file, reader) in choose_files(artifact) {
                match stored.read_file(artifact, file, MAX_FILE_BYTES).await {
                    Ok(bytes) => files.push((file.name.clone(), bytes, reader)),
                    Err(error) => tracing::debug!(%error, "a description cannot be read"),
                }
            }
            if files.is_empty() {
                files.extend(read_own_metadata(proxy, operator, artifact).await);
            }
            Self(files)
        })
    }

    /// Unpacks and parses the files, which can take seconds.
    pub fn into_description(self) -> Description {
        let parts = self.0.into_iter().filter_map(|(name, bytes, read)| read(&name, &bytes));
        parts.fold(Description::default(), Description::or)
    }
}

/// Has the mirror take the metadata out of an own wheel that is too long to be read whole.
async fn read_own_metadata(
    proxy: &Proxy,
    operator: &BundleOperator,
    artifact: &Artifact,
) -> Option<(String, Vec<u8>, DescriptionReader)> {
    if !artifact.is_own() {
        return None;
    }
    let kind = artifact.name.kind.family().package()?;
    let uploads = kind.uploads()?;
    let path = artifact.files.iter().find_map(|file| uploads.metadata_of_archive(file.link()))?;
    let uri = format!("{}{path}", artifact.route.settings.path).parse().ok()?;
    let route = artifact.route.clone();
    let request = ProxyRequest::new(
        route,
        &operator.host,
        Method::GET,
        uri,
        HeaderMap::new(),
        ClientInfo::default(),
    );
    let response = proxy.get(&Arc::new(request), Extensions::new).await.ok()?;
    match response.body {
        ProxyBody::Bytes(metadata) if response.head.status().is_success() => {
            let reader = kind.description_reader(&path)?;
            Some((path, metadata.into(), reader))
        }
        _ => None,
    }
}

fn choose_files(artifact: &Artifact) -> Vec<(&ArtifactFile, DescriptionReader)> {
    let family = artifact.name.kind.family();
    let reader_of = |name: &String| -> Option<DescriptionReader> {
        match family {
            Family::Hub => (name == "README.md").then_some(read_card_description),
            Family::Image => {
                artifact.describing_blobs.contains(name).then_some(read_image_description)
            }
            Family::Package(kind) => kind.description_reader(name),
        }
    };
    let stored = artifact.files.iter().filter(|file| file.missing.is_none());
    let short = stored.filter(|file| file.stored_bytes <= MAX_FILE_BYTES);
    let mut files: Vec<_> = short.filter_map(|file| Some((file, reader_of(&file.name)?))).collect();
    // The files of a package all say the same.
    files.sort_by_key(|(file, _)| file.stored_bytes);
    files.truncate(if family == Family::Image { 2 } else { 1 });
    files
}
