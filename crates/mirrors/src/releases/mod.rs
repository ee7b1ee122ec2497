//! What an index of packages says, in one table for digests, dates, withdrawals and `warm`.
//!
//! ```text
//!   chunks of an index --> IndexReader, with the kind's scanner --> ReleaseTable --> Search --> a file's link and digest
//! ```
mod dates;
mod reader;
mod rows;
mod search;
mod table;

pub use self::dates::{ReleaseDate, parse_time};
pub use self::reader::IndexReader;
pub(crate) use self::reader::{RowScanner, scan_document, scan_file_prefix, scan_lines};
pub use self::rows::ReleaseRow;
pub(crate) use self::rows::{NewRow, RowFacts, text_of};
pub use self::search::{IndexEntry, IndexPath, Search};
pub use self::table::ReleaseTable;
pub(crate) use self::table::WITHDRAWN;
