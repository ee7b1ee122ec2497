//! Reads a model's metadata from its model card (`README.md`).
use straightway_mirrors::record::{ServiceEntry, card_description};

use super::scan::{FolderScan, FoundFile, read_document};

/// Parses the metadata in the model card (`README.md`), and warns if it is invalid. Returns `None` if there is no usable metadata. A read
/// error is ignored here, because hashing the file reports it later.
pub(super) fn read_description(files: &[FoundFile], scan: &mut FolderScan) -> Option<ServiceEntry> {
    let card = files.iter().find(|file| file.name == "README.md")?;
    card_description(&read_document(&card.path).ok()??).unwrap_or_else(|error| {
        let warning = format!(
            "{} gives clients no task and no tags, because {error}; correct it and import again",
            card.path.display()
        );
        scan.warn([warning]);
        None
    })
}
