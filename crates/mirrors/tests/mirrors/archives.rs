//! Sample wheels and tarballs, and their descriptions.
use std::io::Cursor;

use serde_json::{Value, json};
use straightway_mirrors::package::describe_package;
use straightway_mirrors::record::ArtifactRecord;

use super::packing::{tar_gz_of, zip_of};

pub(crate) const WHEEL: &str = "Acme_Tools-1.0-py3-none-any.whl";
pub(crate) const METADATA: &[u8] = b"Name: acme.tools\nVersion: 1.0.0\n";

pub(crate) fn describe(name: &str, archive: &[u8]) -> Result<ArtifactRecord, String> {
    describe_package(name, &mut Cursor::new(archive)).map_err(|error| error.to_string())
}

pub(crate) fn wheel(metadata: &[u8]) -> Vec<u8> {
    zip_of(&[
        ("acme/vendor/b-2.dist-info/METADATA", b""),
        ("acme-1.0.dist-info/METADATA", metadata),
    ])
}

pub(crate) fn tarball(more: &Value, paths: &[&str]) -> Vec<u8> {
    let mut manifest = json!({ "name": "@acme/ui", "version": "1.0.0" });
    manifest.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let manifest = manifest.to_string();
    let others = paths.iter().map(|path| (*path, &b""[..]));
    tar_gz_of(&others.chain([("package/package.json", manifest.as_bytes())]).collect::<Vec<_>>())
}
