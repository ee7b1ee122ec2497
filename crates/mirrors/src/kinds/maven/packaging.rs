//! Notes in a record that its POM has the packaging `pom`, so that the version is listed although it has no other file.
use std::collections::BTreeSet;
use std::io::Read;

use quick_xml::Reader;
use quick_xml::events::Event;

use super::paths::{METADATA, extension_of};
use crate::path::{parent, percent_decode};
use crate::preset::{AddRows, OpenStored};
use crate::record::{IndexRow, RecordedFile};

/// How much of a POM is searched. The longest real ones have about a megabyte.
const MAX_POM_BYTES: u64 = 4 << 20;
const ROW_TEXT: &str = "<packaging>pom</packaging>";

pub(super) fn find_rows(paths: &BTreeSet<String>, open: &mut OpenStored<'_>) -> AddRows {
    let mut marked_paths = BTreeSet::new();
    for path in paths.iter().filter(|path| extension_of(path) == "pom") {
        if open(path).and_then(read_packaging).is_some_and(|packaging| packaging == "pom") {
            marked_paths.insert(percent_decode(path).into_owned());
        }
    }
    Box::new(move |record| {
        let folder = record.index.as_deref().unwrap_or_default();
        for file in &mut record.files {
            if marked_paths.contains(&format!("{}{}", percent_decode(folder), file.name)) {
                let index = format!("{}{METADATA}", parent(folder.trim_end_matches('/')));
                file.set_row(IndexRow { index, text: ROW_TEXT.to_owned() });
            }
        }
    })
}

/// Whether `file` is a POM that needs no other file, such as a parent or a BOM.
pub(super) fn is_standalone_pom(file: &RecordedFile) -> bool {
    file.rows.iter().any(|row| row.text == ROW_TEXT)
}

/// The text of the project's own `<packaging>`. The settings of a plugin may have an element of the same name.
fn read_packaging(pom: Box<dyn Read>) -> Option<String> {
    let mut bytes = Vec::new();
    pom.take(MAX_POM_BYTES).read_to_end(&mut bytes).ok()?;
    // Old POMs are in ISO 8859-1.
    let text = String::from_utf8_lossy(&bytes);
    let mut reader = Reader::from_str(&text);
    loop {
        match reader.read_event().ok()? {
            Event::Start(element) => match element.local_name().into_inner() {
                "project" | "model" => {}
                "packaging" => {
                    return Some(reader.read_text(element.name()).ok()?.trim().to_owned());
                }
                _ => {
                    reader.read_to_end(element.name()).ok()?;
                }
            },
            Event::Eof => return None,
            _ => {}
        }
    }
}
