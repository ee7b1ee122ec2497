//! Stubs for systems without io_uring. Creating a ring fails, so the io_uring backend never starts.
use std::convert::Infallible;
use std::fs::File;
use std::io;

use bytes::Bytes;
use straightway_buffer::PooledBuffer;

pub(crate) struct Ring(Infallible);
pub(crate) struct EventFd(Infallible);
pub(crate) struct Operation;
pub(crate) struct Descriptors;

impl Ring {
    pub(crate) fn new(_depth: u32) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn probe(&mut self) -> io::Result<()> {
        match self.0 {}
    }

    pub(crate) fn push(&mut self, _: Descriptors, _: &mut Operation, _id: u64) -> io::Result<()> {
        match self.0 {}
    }

    pub(crate) fn read_wake(&mut self, _: &EventFd, _id: u64) -> io::Result<()> {
        match self.0 {}
    }

    pub(crate) fn wait(&mut self) -> io::Result<()> {
        match self.0 {}
    }

    pub(crate) fn completed(&mut self) -> Option<(u64, i32)> {
        match self.0 {}
    }
}

impl EventFd {
    pub(crate) fn new() -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn signal(&self) {
        match self.0 {}
    }
}

impl Operation {
    pub(crate) fn write(_: Vec<Bytes>, _offset: u64) -> Self {
        Self
    }

    pub(crate) fn read(_: PooledBuffer, _offset: u64, _len: usize) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn advance(&mut self, _result: i32) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn into_buffer(self) -> Option<PooledBuffer> {
        None
    }
}

impl Descriptors {
    pub(crate) fn of(_read: &File, _write: &File) -> Self {
        Self
    }
}
