//! npm's paths, documents, records, uploads and installs.
mod install_plans;
mod page_writer;
mod preset;
mod record;
mod table;
mod upload;
