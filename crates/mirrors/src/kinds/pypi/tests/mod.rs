//! Python's paths, pages, records and uploads.
mod preset;
mod table;
mod upload;
