//! Python: one page for each project, in HTML or JSON, which lists the files of all its releases.
mod description;
mod head;
mod installer;
mod installs;
mod link;
pub(super) mod lock;
mod marker;
mod metadata;
pub(crate) mod names;
mod platform;
pub(crate) mod preset;
pub(crate) mod record;
mod requirement;
mod rules;
mod select;
mod table;
#[cfg(test)]
mod tests;
mod upload;
