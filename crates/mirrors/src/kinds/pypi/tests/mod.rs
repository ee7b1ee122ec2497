//! Python's paths, pages, records and uploads.
mod installs;
mod page_writer;
mod preset;
mod record;
mod search;
mod table;
mod upload;
