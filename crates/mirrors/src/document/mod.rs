//! Decompresses and rewrites index documents as they stream into the cache, in bounded memory.
//!
//! Documents can be 40 MB, so they are not fully parsed. [`json`] and [`html`] only locate the links.
pub(crate) mod bounded;
mod entries;
mod filter;
mod gzip;
pub(crate) mod html;
pub(crate) mod json;
mod repodata_format;
mod rewrite;
pub(crate) mod split;
pub(crate) mod token;

pub use bounded::parse_bounded;
pub(crate) use filter::MAX_BYTES;
pub use filter::{DocumentError, DocumentFilter};
pub use repodata_format::RepodataFormat;
pub use rewrite::{LinkMap, Rewrite, Rewriter};
