//! Builds archives of packages, and the bodies that upload them.
use std::io::{Cursor, Write as _};

use data_encoding::BASE64;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

pub(crate) const FORM_TYPE: &str = "multipart/form-data; boundary=b0undary";

pub(crate) fn zip_of(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (path, content) in files {
        archive.start_file(path, SimpleFileOptions::default()).unwrap();
        archive.write_all(content).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

pub(crate) fn tar_gz_of(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, path, *content).unwrap();
    }
    gzip(&archive.into_inner().unwrap())
}

/// The body of a Python upload with the type [`FORM_TYPE`]. The file lies between the fields `before` and `after`.
pub(crate) fn form_of(
    before: &[(&str, &str)],
    (file_name, content): (&str, &[u8]),
    after: &[(&str, &str)],
) -> Vec<u8> {
    let head =
        |name: &str| format!("--b0undary\r\nContent-Disposition: form-data; name=\"{name}\"");
    let [before, after] = [before, after].map(|fields| {
        fields
            .iter()
            .map(|(name, value)| head(name) + "\r\n\r\n" + value + "\r\n")
            .collect::<String>()
    });
    let start = format!("{before}{}; filename=\"{file_name}\"\r\n\r\n", head("content"));
    [start.as_bytes(), content, format!("\r\n{after}--b0undary--\r\n").as_bytes()].concat()
}

/// The body of `npm publish`.
pub(crate) fn npm_document(name: &str, version: &str, tag: &str, tarball: &[u8]) -> Value {
    let attachment = json!({ "data": BASE64.encode(tarball), "length": tarball.len() });
    json!({
        "name": name,
        "dist-tags": { tag: version },
        "versions": { version: { "name": name, "version": version } },
        "_attachments": { format!("{name}-{version}.tgz"): attachment },
    })
}
