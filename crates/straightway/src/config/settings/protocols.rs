//! Protocols of build tools, which expect other answers than those of a plain cache.
use std::str::FromStr;

use crate::config::units::clean;

/// A protocol of clients that changes answers of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    /// The remote cache of Nx: an entry is stored once, and answered 200; a second `PUT` is answered 409.
    Nx,
    /// The HTTP cache of Bazel: an action result is found only while all its outputs are.
    Bazel,
}

impl FromStr for Protocol {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*clean(text).to_ascii_lowercase() {
            "nx" => Ok(Self::Nx),
            "bazel" => Ok(Self::Bazel),
            _ => Err(format!(
                "{text:?} is not a value of --protocol; write nx or bazel. Other protocols need no setting"
            )),
        }
    }
}
