//! Index documents on their way into the cache: decoded and rewritten as a stream, in bounded memory.
//!
//! They are not parsed, because some have 40 MB. [`json`] and [`html`] only find the places of links.
pub(crate) mod elements;
mod entries;
mod filter;
pub(crate) mod html;
mod json;
mod rewrite;

pub use filter::{DocumentError, DocumentFilter};
pub use rewrite::{LinkMap, Rewrite, Rewriter};
