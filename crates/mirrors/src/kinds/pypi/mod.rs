//! Python: one page for each project, in HTML or JSON, which lists the files of all its releases.
mod head;
mod link;
mod lock;
pub(crate) mod names;
pub(crate) mod preset;
pub(crate) mod record;
mod rules;
mod select;
mod table;
#[cfg(test)]
mod tests;
mod upload;
