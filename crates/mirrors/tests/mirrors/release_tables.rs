//! Reads the page of the package `a` into its table.
use straightway_mirrors::ReleaseTable;
use straightway_mirrors::record::RecordKind::{self, Npm};

use super::table::read_table;

pub(crate) fn read(kind: RecordKind, page: &[u8], step: usize) -> ReleaseTable {
    read_table(kind.name(), if kind == Npm { "a" } else { "simple/a/" }, page, step)
}
