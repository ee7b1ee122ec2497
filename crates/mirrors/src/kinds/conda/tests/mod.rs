//! conda's paths and indexes.
mod repodata;
