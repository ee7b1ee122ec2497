//! Real clients behind mirrors, in front of real servers where Debian, PyPI or npm has one.
//!
//! Each test makes a package that contains `payload.bin`, and has three machines with empty homes fetch it: the first from the server,
//! the second from the node, and the third after the server has stopped. If a bundle can carry the package, a fourth machine
//! fetches it from an offline node that has imported it. No server knows a public index.
mod apt;
mod conda;
mod crates;
mod docker;
mod env;
mod go;
mod hub;
mod huggingface;
mod maven;
mod npm;
mod oci;
mod ollama;
mod publish;
mod pypi;
mod server;
mod site;
mod version_rules;
mod xet;
