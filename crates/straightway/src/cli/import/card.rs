//! Describes a model in a folder by its card.
use straightway_mirrors::record::{ServiceEntry, card_description};

use super::scan::{FolderScan, FoundFile, document};

/// The description in a model's card, `README.md`. Warns if the card's metadata is invalid. An unreadable file is reported later, when it
/// is hashed.
pub(super) fn description(files: &[FoundFile], scan: &mut FolderScan) -> Option<ServiceEntry> {
    let card = files.iter().find(|file| file.name == "README.md")?;
    card_description(&document(&card.path).ok()??).unwrap_or_else(|error| {
        let warning = format!(
            "{} gives clients no task and no tags, because {error}; correct it and import again",
            card.path.display()
        );
        scan.warn([warning]);
        None
    })
}
