//! The client with origins that run in the test.
mod connections;
mod failover;
mod folder;
mod mock;
mod reader;
mod responses;
mod tls;
mod transport;
