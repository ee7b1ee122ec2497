//! Small wheels and npm tarballs, each with its file name. The same arguments give the same bytes.
use serde_json::json;

use super::packing::{tar_gz_of, zip_of};

/// A wheel with a `tag` such as `py3-none-any`, which needs Python 3.9 and has `content` in `payload.bin`.
pub(crate) fn wheel(name: &str, version: &str, tag: &str, content: &[u8]) -> (String, Vec<u8>) {
    let stem = format!("{}-{version}", name.replace('-', "_"));
    let metadata = format!(
        "Metadata-Version: 2.1\nName: {name}\nVersion: {version}\nRequires-Python: >=3.9\n"
    );
    let files =
        [("payload.bin", content), (&format!("{stem}.dist-info/METADATA"), metadata.as_bytes())];
    (format!("{stem}-{tag}.whl"), zip_of(&files))
}

/// A tarball with `content` in `payload.bin`, named as by `npm pack`.
pub(crate) fn tarball(name: &str, version: &str, content: &[u8]) -> (String, Vec<u8>) {
    let manifest = json!({ "name": name, "version": version }).to_string();
    let files = [("package/package.json", manifest.as_bytes()), ("package/payload.bin", content)];
    (format!("{}-{version}.tgz", name.trim_start_matches('@').replace('/', "-")), tar_gz_of(&files))
}
