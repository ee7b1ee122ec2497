//! The types that the contestants share with the clients that write to them.
use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use tonic::client::Grpc;
use tonic::transport::Channel;

/// Where the leader takes writes.
pub enum WriteTarget {
    Http(String),
    Front(SocketAddr),
    Etcd(Vec<Grpc<Channel>>, usize),
}

/// A write that has not been answered yet.
pub type PendingWrite<'a> = BoxFuture<'a, Result<(), String>>;
