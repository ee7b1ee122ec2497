//! Tokens with limited rights, and paths that cannot be read without a token.
use std::path::Path;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use super::Secret;

/// An additional access token. Unlike [`NodeSettings::token`](super::NodeSettings::token), it can have limited rights.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenSettings {
    /// The token itself.
    pub secret: Secret,
    /// The path prefixes that the token is valid for. An empty list means all paths.
    pub paths: Vec<PathPrefix>,
    /// The requests that the token allows for its paths.
    pub access: TokenAccess,
    /// The token's name in logs. If `None`, logs show the access level instead.
    pub(crate) name: Option<String>,
}

/// The access level of a token. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum TokenAccess {
    /// Allows reading private paths.
    Read,
    /// Allows reading, storing, deleting and purging.
    Write,
    /// Allows all requests, including those to the admin listener.
    Admin,
}

/// A percent-decoded URL path prefix, starting with a slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathPrefix(String);

impl TokenSettings {
    /// Creates a token that is valid for all paths.
    pub fn new(secret: Secret, access: TokenAccess) -> Self {
        Self { secret, paths: Vec::new(), access, name: None }
    }

    /// Names the token after its file, unless it has a name.
    pub(crate) fn with_name_from_file(mut self, file: &Path) -> Self {
        self.name = self.name.or_else(|| Some(file.file_stem()?.to_string_lossy().into_owned()));
        self
    }

    /// Returns the token's name, reduced to a single word so that it cannot break the fields of a log line.
    pub(crate) fn display_name(&self) -> String {
        let name = self.name.as_deref().unwrap_or(match self.access {
            TokenAccess::Read => "read",
            TokenAccess::Write => "write",
            TokenAccess::Admin => "admin",
        });
        name.replace(|char: char| !char.is_alphanumeric() && !".-_@".contains(char), "_")
    }

    /// Whether the token grants nothing: it is read-only and covers none of the `private` paths, which are the only paths that need a token
    /// for reading.
    pub fn is_needless(&self, private: &[PathPrefix]) -> bool {
        let overlaps = |token_path: &PathPrefix, other: &PathPrefix| {
            token_path.0.starts_with(&other.0) || other.0.starts_with(&token_path.0)
        };
        let reads_private = |private: &PathPrefix| {
            self.paths.is_empty()
                || self.paths.iter().any(|token_path| overlaps(token_path, private))
        };
        self.access == TokenAccess::Read && !private.iter().any(reads_private)
    }
}

impl PathPrefix {
    /// Returns the prefix as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for PathPrefix {
    type Err = String;

    /// Reads a path, percent-encoded as in a URL or plain.
    fn from_str(text: &str) -> Result<Self, String> {
        if !text.starts_with('/') {
            return Err(format!(
                "{text:?} does not begin with a slash, as all paths do; write \"/{text}\""
            ));
        }
        if let Some(prefix) = text.strip_suffix('*') {
            return Err(format!(
                "a path is a prefix and takes no wildcard; write {prefix:?} without the star"
            ));
        }
        let path = percent_decode_str(text)
            .decode_utf8()
            .map_err(|_| format!("{text:?} is not UTF-8 when it is decoded; write it as text"))?;
        let has_dot_segments = path.split('/').any(|segment| matches!(segment, "." | ".."));
        if has_dot_segments || path.contains("//") || path.contains(['?', '#', ';', '\\']) {
            return Err(format!(
                "{text:?} can be read in several ways; write a path without empty and dot segments, ?, #, ; and \\"
            ));
        }
        Ok(Self(path.into_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_a_path_that_means_one_thing() {
        let read = |text: &str| text.parse::<PathPrefix>().map(|prefix| prefix.0);
        assert_eq!(read("/"), Ok("/".into()));
        assert_eq!(read("/a%20b/gr%C3%B6%C3%9Fe"), Ok("/a b/größe".into()));
        assert_eq!(read("/a b/größe"), Ok("/a b/größe".into()));
        for wrong in ["", "a/", "/a/*", "/a//", "/a/../b", "/%2e/", "/a?b", "/a;b", "/%ff"] {
            assert!(read(wrong).is_err_and(|reason| reason.len() > 30), "{wrong}");
        }
    }

    #[test]
    fn a_reader_of_public_paths_is_needless() {
        let paths = |texts: &[&str]| -> Vec<PathPrefix> {
            texts.iter().map(|text| text.parse().expect("a path")).collect()
        };
        for (allowed, private, expected) in [
            (&[][..], &[][..], true),
            (&[], &["/a/"], false),
            (&["/a/"], &["/"], false),
            (&["/"], &["/a/"], false),
            (&["/b/"], &["/a/"], true),
        ] {
            let mut token = TokenSettings::new(Secret::new("t"), TokenAccess::Read);
            token.paths = paths(allowed);
            assert_eq!(token.is_needless(&paths(private)), expected, "{allowed:?} {private:?}");
            token.access = TokenAccess::Write;
            assert!(!token.is_needless(&[]));
        }
    }
}
