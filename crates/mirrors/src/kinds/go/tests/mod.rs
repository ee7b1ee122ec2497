//! Go's paths, `go.sum`, and the files that travel.
mod files;
mod hash;
mod lock;
mod preset;
