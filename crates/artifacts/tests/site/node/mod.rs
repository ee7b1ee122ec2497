//! A node as the program puts it together, from the real cache, proxy and artifacts. No other folder knows their API.
pub(crate) mod blobs;
pub(crate) mod commands;
mod history;
mod http;
pub(crate) mod machine;
pub(crate) mod pushes;
pub(crate) mod routes;
pub(crate) mod start;
mod tags;
pub(crate) mod views;
