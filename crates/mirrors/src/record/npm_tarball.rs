//! Describes an npm version by the `package.json` in its tarball, for a node that has lost the registry's entry.
use std::io::Read as _;

use flate2::read::GzDecoder;

use super::artifact::{ArtifactRecord, RecordedFile};
use super::npm::{tarball_name, to_recorded_entry};
use crate::digest::{Algorithm, Digest};
use crate::entry::JsonFields;

const MAX_UNPACKED_BYTES: u64 = 1 << 30;
const MAX_MANIFEST_BYTES: u64 = 1 << 20;

/// Gives `version` its file and its entry in the package's page. Returns `None` if `tarball` has no readable `package.json`.
pub fn describe_by_tarball(version: ArtifactRecord, tarball: &[u8]) -> Option<ArtifactRecord> {
    let mut fields = manifest_in(tarball)?;
    // Only a registry may state digests and signatures.
    fields.remove("dist");
    let mut hasher = Digest::zero(Algorithm::Sha512).hasher(None)?;
    hasher.update(tarball);
    let file = RecordedFile::new(tarball_name(&version), tarball.len() as u64, hasher.actual());
    let document = Some(to_recorded_entry(fields, &file));
    Some(ArtifactRecord { files: vec![file], document, ..version })
}

fn manifest_in(tarball: &[u8]) -> Option<JsonFields> {
    let mut archive = tar::Archive::new(GzDecoder::new(tarball).take(MAX_UNPACKED_BYTES));
    // Without `raw`, long names are read into memory. The top folder may have any name.
    let manifest = archive.entries().ok()?.raw(true).map_while(Result::ok).find(|entry| {
        entry.header().entry_type().is_file()
            && entry
                .path()
                .is_ok_and(|path| path.iter().count() == 2 && path.ends_with("package.json"))
    })?;
    let text = std::io::read_to_string(manifest.take(MAX_MANIFEST_BYTES)).ok()?;
    serde_json::from_str(text.trim_start_matches('\u{feff}')).ok()
}
