//! Repositories of Debian packages. apt checks them against the signed index itself.
use crate::digest::{Algorithm, Digest};
use crate::preset::{About, Preset, file_name, is_hex};
use crate::resource::Resource;

/// Endings of binary and source packages.
const PACKAGES: [&str; 4] = [".deb", ".udeb", ".ddeb", ".dsc"];

#[derive(Debug)]
pub(super) struct Apt;

impl Preset for Apt {
    fn about(&self) -> &'static About {
        const { &About::registry("apt", "/apt/", "`apt-cache policy` prints it") }
    }

    fn client_setting(&self, url: &str) -> String {
        format!("in apt's sources: URIs: {url}")
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        let name = Some(file_name(path)).filter(|name| !name.is_empty())?;
        if let Some((_, hashed)) = path.split_once("/by-hash/")
            && name.len() >= 32
            && is_hex(name, name.len())
        {
            let algorithm = match hashed.split('/').next()? {
                "SHA256" => Some(Algorithm::Sha256),
                "SHA512" => Some(Algorithm::Sha512),
                _ => None,
            };
            let digest = algorithm.and_then(|algorithm| Digest::from_hex(algorithm, name));
            return Some(Resource { digest, ..Resource::package() });
        }
        let is_in_pool = path.split('/').any(|folder| folder == "pool");
        let is_source = is_in_pool && (name.contains(".tar.") || name.contains(".diff."));
        // Outside the pool, vendors replace files such as `NAME_current_amd64.deb`.
        let has_version = name
            .split('_')
            .nth(1)
            .is_some_and(|version| version.starts_with(|first: char| first.is_ascii_digit()));
        let is_package = is_source
            || (is_in_pool || has_version) && PACKAGES.iter().any(|end| name.ends_with(end));
        Some(if is_package { Resource::package() } else { Resource::changing_file() })
    }
}
