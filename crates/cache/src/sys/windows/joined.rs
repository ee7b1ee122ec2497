//! A stub: Windows cannot map a body's parts contiguously, because ordinary file views must start at multiples of 64 KiB, and parts do not.
use std::convert::Infallible;
use std::fs::File;
use std::io;

use crate::zero_copy::FileRange;

/// An uninhabited stand-in for a contiguous mapping of several file ranges, which is unsupported on Windows. Callers read a body part by
/// part, or copy it.
#[derive(Debug)]
pub(crate) struct JoinedMapping(Infallible);

impl JoinedMapping {
    pub(crate) fn new(_: &File, _: &[FileRange]) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn address(&self) -> usize {
        match self.0 {}
    }

    pub(crate) fn parts(&self) -> usize {
        match self.0 {}
    }

    pub(crate) fn place(&self, _at: usize) -> Option<FileRange> {
        match self.0 {}
    }
}

impl AsRef<[u8]> for JoinedMapping {
    fn as_ref(&self) -> &[u8] {
        match self.0 {}
    }
}
