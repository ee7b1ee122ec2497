//! The ways in for a team's own packages: `import FILE...`, and the uploads of package managers.
pub(crate) mod archives;
mod files;
mod imports;
mod labels;
mod logins;
mod neighbours;
#[path = "../../../../mirrors/tests/mirrors/packing.rs"]
pub(crate) mod packing;
mod replaced;
mod room;
mod search;
mod site;
mod uploads;
