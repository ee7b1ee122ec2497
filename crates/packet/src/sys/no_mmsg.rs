//! Replaces `mmsg` on systems without batches, where callers send and receive one datagram at a time.
#![allow(clippy::unused_self, reason = "the signatures are those of `mmsg`")]
use std::io;
use std::net::UdpSocket;

use straightway_buffer::PooledBuffer;

use super::message::IncomingMessage;

#[derive(Debug)]
pub(crate) struct SendMany;

impl SendMany {
    pub(crate) fn new(_messages: usize, _packets: usize) -> Self {
        Self
    }

    pub(crate) fn send(&mut self, _: &UdpSocket, _: impl Iterator) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[derive(Debug)]
pub(crate) struct ReceiveMany;

impl ReceiveMany {
    pub(crate) fn new(_messages: usize) -> Self {
        Self
    }

    pub(crate) fn receive(
        &mut self,
        _: &UdpSocket,
        _: &mut [PooledBuffer],
        _: &mut Vec<IncomingMessage>,
    ) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
