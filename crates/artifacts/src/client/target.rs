//! [`WarmTarget`]: one thing that is to be warmed.
use std::fmt;

use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use straightway_mirrors::lock::LockedPackage;
use straightway_mirrors::record::RecordKind;
use straightway_mirrors::{ArtifactName, Family, NameError};

use super::error::display_path;
use super::transport::Transport;
use crate::lock::has_index_folders;

/// Characters to percent-encode in a request target. `%` is excluded, because URLs from the user are already encoded.
const URL_ENCODE_SET: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// One argument of `warm`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WarmTarget {
    /// A path with its query.
    Path(String),
    /// A Hugging Face repository.
    Model(ArtifactName),
    /// A container image or other artifact in an OCI registry.
    Image(ArtifactName),
    /// A version of a package.
    Package(ArtifactName),
    /// A package pinned by a lock file.
    Locked(Box<LockedPackage>),
}

impl WarmTarget {
    /// Parses a path, a URL on the node, or an artifact name. Error messages never include a password or query.
    pub fn read(text: &str, node: &dyn Transport) -> Result<Self, String> {
        let scheme = text.split_once(':').unwrap_or_default().0.to_ascii_lowercase();
        if text.starts_with('/') {
            return Ok(Self::Path(encode_request_target(text)));
        } else if matches!(&*scheme, "http" | "https") {
            return url_to_node_path(text, node).map(Self::Path);
        }
        match text
            .parse::<ArtifactName>()
            .map(|name| (name.kind.record_kind().map(RecordKind::family), name))
        {
            Ok((Some(Family::Hub), name)) => Ok(Self::Model(name)),
            Ok((Some(Family::Image), name)) => Ok(Self::Image(name)),
            Ok((Some(Family::Package(_)), name)) => Ok(Self::Package(name)),
            Err(error) if error != NameError::NoKind => Err(error.to_string()),
            Ok((None, _)) | Err(_) => Err(format!(
                "{:?} cannot be warmed; write /PATH, a URL at the node, {}",
                display_path(
                    text.rsplit('@').next().filter(|_| text.contains("://")).unwrap_or(text)
                ),
                RecordKind::list_names(),
            )),
        }
    }

    /// The path at the node, if the target is an address of the node in a list.
    pub(crate) fn address_at(&self, node: &dyn Transport) -> Option<String> {
        let Self::Locked(package) = self else { return None };
        match Self::read(package.address.as_ref()?, node) {
            Ok(Self::Path(path)) => Some(path),
            _ => None,
        }
    }

    /// Returns the target's path if it ends with a slash, in which case it may be a folder in a bucket.
    pub fn folder(&self) -> Option<&str> {
        match self {
            Self::Path(path) if path.ends_with('/') && !path.contains('?') => Some(path),
            _ => None,
        }
    }

    /// Whether the target is a model or a package among whose files `--include` and `--exclude` choose.
    pub fn has_file_choice(&self) -> bool {
        match self.name().map(|name| name.kind.family()) {
            Some(Family::Hub) => true,
            Some(Family::Package(kind)) => kind.builds().is_some(),
            Some(Family::Image) | None => false,
        }
    }

    /// Whether `--index` applies to the target.
    pub fn has_index_choice(&self) -> bool {
        match self {
            Self::Locked(_) => true,
            Self::Package(name) => has_index_folders(name.kind),
            Self::Path(_) | Self::Model(_) | Self::Image(_) => false,
        }
    }

    /// The name of the artifact, or `None` for a path.
    pub fn name(&self) -> Option<&ArtifactName> {
        match self {
            Self::Path(_) => None,
            Self::Locked(package) => Some(&package.name),
            Self::Model(name) | Self::Image(name) | Self::Package(name) => Some(name),
        }
    }
}

impl fmt::Display for WarmTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => f.write_str(&display_path(path)),
            Self::Locked(package) => package.name.fmt(f),
            Self::Model(name) | Self::Image(name) | Self::Package(name) => name.fmt(f),
        }
    }
}

/// Percent-encodes a user-supplied path or URL for use in a request, and drops any fragment.
pub fn encode_request_target(text: &str) -> String {
    utf8_percent_encode(text.split('#').next().unwrap_or_default(), URL_ENCODE_SET).to_string()
}

/// Parses the URL `text`, and returns its path and query. Fails if the URL contains credentials or does not point to the node.
fn url_to_node_path(text: &str, node: &dyn Transport) -> Result<String, String> {
    let url: Uri =
        encode_request_target(text).parse().map_err(|error| format!("a URL is faulty: {error}"))?;
    if url.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        return Err("a URL holds a user name or password; leave it out".into());
    }
    node.path_of(&url).ok_or_else(|| {
        format!(
            "{} is not at the node, and warm asks no other server; write the path under which the node serves it, or name the node with --url",
            display_path(text),
        )
    })
}
