//! Remote cache protocols of build tools that need different responses than a plain HTTP cache gives.
use std::str::FromStr;

/// A build tool's remote cache protocol that needs different responses than a plain HTTP cache gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    /// The Nx remote cache. Entries are write-once: the first `PUT` returns 200, and a later one returns 409.
    Nx,
    /// Bazel's HTTP cache. An action result is served only while all of its outputs are still cached.
    Bazel,
}

impl FromStr for Protocol {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Trim a byte order mark too, because a value read from a Windows file may begin with one.
        let name = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        match &*name.to_ascii_lowercase() {
            "nx" => Ok(Self::Nx),
            "bazel" => Ok(Self::Bazel),
            _ => Err(format!(
                "{text:?} is not a value of --protocol; write nx or bazel. Other protocols need no setting"
            )),
        }
    }
}
