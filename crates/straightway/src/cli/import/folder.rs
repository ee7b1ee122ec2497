//! Opens a folder with a model, a Hugging Face cache or an OCI image layout as a bundle.
use std::collections::BTreeMap;
use std::path::Path;

use straightway_mirrors::bundle::{
    BundleContents, BundleError, EntryName, ImportMode, check_marker,
};

use super::scan::{FolderScan, len_of, read_document};
use super::source::{BundleSource, SourceError, check_blobs};
use super::{hub_cache, own_model};

/// Opens a folder as a bundle. If `name` is given (`--as`), the folder is imported as a user-supplied model with that name. Otherwise it
/// must be an OCI image layout or a Hugging Face cache.
pub(super) fn open(
    folder: &Path,
    name: Option<String>,
    mode: ImportMode,
    scan: &mut FolderScan,
) -> Result<BundleSource, SourceError> {
    if let Some(name) = name {
        if !hub_cache::find_repositories(folder)?.is_empty() {
            return Err(SourceError::CacheAsModel(folder.to_owned()));
        }
        return own_model::open(folder, name, scan);
    }
    match read_document(&folder.join(EntryName::Marker.to_string()))? {
        Some(_) if mode == ImportMode::Artifacts => {
            Err(SourceError::PublishedLayout(folder.to_owned()))
        }
        Some(marker) => {
            check_marker(&marker)?;
            open_layout(folder)
        }
        None => hub_cache::open(folder, mode, scan),
    }
}

fn open_layout(folder: &Path) -> Result<BundleSource, SourceError> {
    let path_of = |hex: &str| folder.join(EntryName::Blob(hex.to_owned()).to_string());
    let name = EntryName::Index.to_string();
    let index = read_document(&folder.join(&name))?.ok_or(BundleError::Missing(name))?;
    let contents =
        BundleContents::read(index, ImportMode::Blobs, |blob| read_document(&path_of(&blob.hex)))?;
    check_blobs(&contents, |hex| len_of(&path_of(hex)))?;
    let paths = contents.blobs.iter().map(|blob| (blob.hex.clone(), path_of(&blob.hex))).collect();
    Ok(BundleSource::Folder(contents, paths, BTreeMap::new()))
}
