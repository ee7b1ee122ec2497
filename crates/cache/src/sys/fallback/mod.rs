//! Stubs that replace the `linux` module on other systems. Hints do nothing. Other calls fail as if Linux had refused them, so the cache
//! uses its usual fallbacks. Types that hold [`Infallible`] are never constructed.
#![allow(
    clippy::unnecessary_wraps,
    clippy::unused_self,
    reason = "the signatures are those of `linux`"
)]
#[cfg(any(target_os = "macos", target_os = "freebsd"))]
pub(crate) mod bsd;
pub(crate) mod ring;

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::ops::Range;

#[cfg(any(target_os = "macos", target_os = "freebsd"))]
pub(crate) use bsd as send;

use super::mapping::Mapping;

impl Mapping {
    pub(crate) fn without_read_ahead(_: &File, _len: usize) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn read_folio(_: &File, _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn release_tables(&self, _: &File, _: &Range<usize>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn is_resident(&self, _start: usize, _len: usize) -> Option<bool> {
        None
    }

    pub(crate) fn populate(&self, _start: usize, _len: usize) {}

    pub(crate) fn forget_use(&self, _start: usize, _len: usize) {}
}

pub(crate) mod ballast {
    use super::{Infallible, io};

    #[derive(Debug)]
    pub(crate) struct Ballast(Infallible);

    impl Ballast {
        pub(crate) fn new(_bytes: usize) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(crate) fn renew(&mut self) -> io::Result<()> {
            match self.0 {}
        }

        pub(crate) fn resident(&mut self) -> io::Result<usize> {
            match self.0 {}
        }
    }
}

pub(crate) mod huge_pages {
    pub(crate) fn only_where_advised() -> std::io::Result<()> {
        Ok(())
    }

    pub(crate) fn allow_advised(_piece_bytes: usize) {}

    pub(crate) fn advise_frames(_: &crate::sys::memory::ReservedAddresses, _frame_bytes: usize) {}

    pub(crate) fn avoid(_: &memmap2::MmapMut) {}
}

pub(crate) mod page_cache {
    use super::{File, Infallible, io};

    pub(crate) fn open_direct(_: &std::path::Path) -> io::Result<File> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn stop_read_ahead(_: &File) {}

    pub(crate) fn will_need(_: &File, _offset: u64, _len: u64) {}

    pub(crate) fn read_without_waiting(_: &File, _: &mut [u8], _offset: u64) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn is_memory(_: &File) -> bool {
        false
    }

    #[derive(Debug)]
    pub(crate) struct CloseEvents(Infallible);

    impl CloseEvents {
        pub(crate) fn watch(_: &File) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(crate) fn take(&self) -> bool {
            match self.0 {}
        }
    }
}

pub(crate) mod page_map {
    use super::{Infallible, io};

    pub(crate) const IS_EXPECTED: bool = false;

    #[derive(Debug)]
    pub(crate) struct PageMap(Infallible);

    impl PageMap {
        pub(crate) fn open() -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(crate) fn has_all(&self, _mapped: &[u8]) -> Option<bool> {
            match self.0 {}
        }

        pub(crate) fn scan(&self, _mapped: &[u8], _: impl FnMut(usize, bool)) -> io::Result<()> {
            match self.0 {}
        }
    }

    pub(crate) fn table_span() -> usize {
        2 << 20
    }
}

pub(crate) mod residency {
    use super::{Range, io};

    pub(crate) fn lock(_addresses: &Range<usize>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn unlock(_addresses: &Range<usize>) {}

    pub(crate) fn thread_reads() -> u64 {
        0
    }

    pub(crate) fn tick_ms() -> u64 {
        0
    }
}

pub(crate) mod schedule {
    pub(crate) fn set_share(_slice: std::time::Duration, _nicer: i32) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(not(any(target_os = "macos", target_os = "freebsd")))]
pub(crate) mod send {
    use rustix::fd::BorrowedFd;

    use super::{File, io};
    use crate::zero_copy::FileRange;

    pub(crate) fn sendfile(_: BorrowedFd<'_>, _: &File, _: FileRange) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

pub(crate) mod splice {
    use rustix::fd::BorrowedFd;

    use super::{Infallible, io};

    pub(crate) struct SplicePipe(Infallible);

    impl SplicePipe {
        pub(crate) fn new() -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(crate) fn enlarged(self) -> io::Result<Self> {
            match self.0 {}
        }

        pub(crate) fn send<Arena>(
            self,
            _: &Arena,
            _: BorrowedFd<'_>,
            _: &[io::IoSlice<'_>],
        ) -> Option<(io::Result<usize>, Option<Self>)> {
            match self.0 {}
        }
    }
}
