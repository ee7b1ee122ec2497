//! Python: one page for each project, in HTML or JSON, which lists the files of all its releases.
mod head;
pub(crate) mod link;
mod lock;
pub(crate) mod names;
pub(crate) mod preset;
pub(crate) mod record;
mod table;
mod upload;
