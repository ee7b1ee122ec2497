//! How the registries of packages send their documents: compressed, and in the form that the request accepts.
use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;

use super::{Asked, Reply};

pub const ABBREVIATED: &str = "application/vnd.npm.install-v1+json";

/// A 200 with this text, in gzip if the request accepts that.
pub fn encoded(asked: &Asked, text: &[u8]) -> Reply {
    if !asked.field("accept-encoding").is_some_and(|codings| codings.contains("gzip")) {
        return Reply::ok(text.to_vec());
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text).unwrap();
    Reply::ok(encoder.finish().unwrap())
        .with("content-encoding: gzip")
        .with("vary: accept-encoding")
}

/// The short form of an npm package's document, if the request prefers it. It has no dates, and only the fields that an install needs.
pub fn abbreviated(asked: &Asked, full_document: &[u8]) -> Option<Reply> {
    asked.field("accept").filter(|accept| accept.starts_with(ABBREVIATED))?;
    let mut document: Value = serde_json::from_slice(full_document).ok()?;
    for version in document.get_mut("versions")?.as_object_mut()?.values_mut() {
        version
            .as_object_mut()?
            .retain(|name, _| ["name", "version", "dependencies", "dist"].contains(&name.as_str()));
    }
    document
        .as_object_mut()?
        .retain(|name, _| ["name", "dist-tags", "versions"].contains(&name.as_str()));
    Some(
        encoded(asked, document.to_string().as_bytes())
            .with(format!("content-type: {ABBREVIATED}")),
    )
}
