//! Maven repositories.
use http::HeaderMap;

use crate::digest::{Algorithm, Digest};
use crate::lookup::{Entry, Lookup, in_document};
use crate::preset::{About, Preset, decoded, file_name, header};
use crate::resource::Resource;

/// Extensions of the files that accompany an artifact, and have no checksum of their own.
const CHECKS: [&str; 5] = ["sha1", "md5", "sha256", "sha512", "asc"];

#[derive(Debug)]
pub(super) struct Maven;

impl Preset for Maven {
    fn about(&self) -> &'static About {
        const {
            &About {
                kept_headers: &["x-checksum-sha1", "x-checksum-md5"],
                ..About::registry(
                    "maven",
                    "/maven/",
                    "`mvn dependency:list-repositories` prints it in a project",
                )
            }
        }
    }

    fn client_setting(&self, url: &str) -> String {
        format!(
            "in the <mirrors> of settings.xml: <mirror><id>straightway</id><mirrorOf>central</mirrorOf><url>{url}/</url></mirror>"
        )
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        // As a document it is not verified: repositories regenerate it, and its checksum lags behind.
        if file_name(path) == "maven-metadata.xml" {
            return Some(Resource::index(None));
        }
        file_name(path).contains('.').then(|| {
            if is_released(path) { Resource::package() } else { Resource::changing_file() }
        })
    }

    fn lookups(&self, path: &str, _wanted: &str) -> Vec<Lookup> {
        // The checksum of a file that changes may be that of another version.
        if !is_released(path) || path.rsplit('.').next().is_some_and(|end| CHECKS.contains(&end)) {
            return Vec::new();
        }
        let search = in_document(|bytes, _| {
            // The name of the file may stand before or after the digits.
            let mut words = std::str::from_utf8(bytes).ok()?.split_whitespace();
            let digest = words.find_map(|word| Digest::from_hex(Algorithm::UploadedSha1, word));
            Some(Entry { link: None, digest })
        });
        vec![Lookup { path: format!("{path}.sha1"), resource: Resource::package(), search }]
    }

    fn promised_digest(&self, headers: &HeaderMap) -> Option<Digest> {
        let named = |name, algorithm| Digest::from_hex(algorithm, header(headers, name)?);
        named("x-checksum-sha256", Algorithm::Sha256)
            .or_else(|| named("x-checksum-sha1", Algorithm::Sha1))
    }
}

/// Whether a path is `GROUP/ARTIFACT/VERSION/ARTIFACT-VERSION…` of a version that is no snapshot, and no alias such as `[RELEASE]`.
fn is_released(path: &str) -> bool {
    let path = decoded(path).to_ascii_lowercase();
    let mut segments = path.rsplit('/');
    let (Some(name), Some(version)) = (segments.next(), segments.next()) else { return false };
    !matches!(version, "" | "latest" | "release")
        && !version.ends_with("snapshot")
        && !version.contains('[')
        && !name.starts_with("maven-metadata")
        && name.contains(&format!("-{version}"))
}
