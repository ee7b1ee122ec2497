//! System calls that have no safe form in the libraries.
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, mem, ptr, slice};

use rustix::mm::{self, Advice, MapFlags, MlockFlags, ProtFlags};
use rustix::thread::{self, CpuSet, Pid, UnshareFlags};

pub const HUGE_PAGE_BYTES: usize = 2 << 20;

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Makes Ctrl-C and SIGTERM an error of [`check_interrupt`], so that servers and files are removed.
pub fn catch_interrupts() {
    extern "C" fn note(_signal: libc::c_int) {
        INTERRUPTED.store(true, Ordering::Relaxed);
    }
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        unsafe { libc::signal(signal, note as *const () as libc::sighandler_t) };
    }
}

pub fn check_interrupt() -> io::Result<()> {
    if INTERRUPTED.load(Ordering::Relaxed) { Err(io::Error::other("interrupted")) } else { Ok(()) }
}

/// Moves this thread into a new network namespace, which lasts as long as the returned file or a process in it.
pub fn new_network_namespace() -> io::Result<File> {
    // SAFETY: only the flag for the table of descriptors is unsafe.
    unsafe { thread::unshare_unsafe(UnshareFlags::NEWNET) }?;
    File::open("/proc/thread-self/ns/net")
}

/// Lets a thread run on these cores only. `None` is this thread.
pub fn pin(thread: Option<Pid>, cores: impl IntoIterator<Item = usize>) -> io::Result<()> {
    let mut set = CpuSet::new();
    cores.into_iter().for_each(|core| set.set(core));
    Ok(thread::sched_setaffinity(thread, &set)?)
}

/// Seconds that all threads of a process have run, exact to the nanosecond. `None` if it has ended.
pub fn processor_seconds(pid: u32) -> Option<f64> {
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each call fills the one value that it is pointed to.
    let known = unsafe {
        libc::clock_getcpuclockid(pid as libc::pid_t, &mut clock) == 0
            && libc::clock_gettime(clock, &mut time) == 0
    };
    known.then(|| time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// The CPU seconds of all child processes that have been waited for.
pub fn seconds_of_children() -> f64 {
    // SAFETY: zeros are a valid `rusage`, and the call fills it.
    let usage = unsafe {
        let mut usage: libc::rusage = mem::zeroed();
        libc::getrusage(libc::RUSAGE_CHILDREN, &mut usage);
        usage
    };
    [usage.ru_utime, usage.ru_stime]
        .iter()
        .map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6)
        .sum()
}

/// Lets the kernel drop up to `len` received bytes without copying them.
pub fn discard(socket: impl AsFd, len: usize) -> io::Result<usize> {
    // SAFETY: tcp(7): with MSG_TRUNC, nothing is written to the buffer.
    let dropped =
        unsafe { libc::recv(socket.as_fd().as_raw_fd(), ptr::null_mut(), len, libc::MSG_TRUNC) };
    usize::try_from(dropped).map_err(|_| io::Error::last_os_error())
}

/// A whole file, mapped for reading.
pub struct Mapping {
    start: *mut libc::c_void,
    len: usize,
}

// SAFETY: the mapping is never written through, and belongs to no thread.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    fn new(file: &File, advice: Advice) -> io::Result<Self> {
        let len = file.metadata()?.len() as usize;
        // SAFETY: a new mapping at an address of the kernel's choice.
        let start =
            unsafe { mm::mmap(ptr::null_mut(), len, ProtFlags::READ, MapFlags::SHARED, file, 0) }?;
        // SAFETY: the range is this mapping, and callers give advice that changes no byte. An error leaves the default.
        let _ = unsafe { mm::madvise(start, len, advice) };
        Ok(Self { start, len })
    }

    /// Reads the file into folios of 2 MiB where the system has them, and locks it in memory. The file must never change.
    pub fn resident(file: &File) -> io::Result<Self> {
        let mapping = Self::new(file, Advice::LinuxHugepage)?;
        // SAFETY: the range is this mapping.
        unsafe { mm::mlock(mapping.start, mapping.len) }?;
        Ok(mapping)
    }

    /// Locks those pages of the file that are in memory now, and reads no others.
    pub fn hold(file: &File) -> io::Result<Self> {
        let mapping = Self::new(file, Advice::Random)?;
        // SAFETY: sysconf has no precondition.
        let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
        let mut pages = vec![0_u8; mapping.len.div_ceil(page_bytes)];
        // SAFETY: the range is this mapping, and `pages` has a byte for each of its pages.
        unsafe {
            libc::mincore(mapping.start, mapping.len, pages.as_mut_ptr());
            mm::mlock_with(mapping.start, mapping.len, MlockFlags::ONFAULT)?;
        }
        for (page, _) in pages.iter().enumerate().filter(|(_, state)| **state & 1 == 1) {
            // SAFETY: the page is inside the mapping, and the value is not used.
            unsafe { mapping.start.cast::<u8>().add(page * page_bytes).read_volatile() };
        }
        Ok(mapping)
    }

    /// The bytes of the file. Call this only on a mapping from [`Self::resident`].
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: the mapping lives as long as `self`, and its file does not change.
        unsafe { slice::from_raw_parts(self.start.cast(), self.len) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: no borrow of the bytes outlives `self`.
        let _ = unsafe { mm::munmap(self.start, self.len) };
    }
}

/// Memory in pages of 2 MiB where the system has them, all of it touched.
pub struct HugeMemory {
    memory: Vec<u8>,
    skip: usize,
    len: usize,
}

impl HugeMemory {
    /// Allocates `len` bytes, which must be a multiple of [`HUGE_PAGE_BYTES`].
    pub fn new(len: usize) -> Self {
        let mut memory = vec![0_u8; len + HUGE_PAGE_BYTES];
        let skip = memory.as_ptr().align_offset(HUGE_PAGE_BYTES);
        for advice in [Advice::LinuxHugepage, Advice::LinuxPopulateWrite] {
            // SAFETY: the range is inside `memory`, and neither advice changes a byte. An error leaves small pages.
            let _ = unsafe { mm::madvise(memory[skip..].as_mut_ptr().cast(), len, advice) };
        }
        Self { memory, skip, len }
    }

    pub fn bytes(&mut self) -> &mut [u8] {
        &mut self.memory[self.skip..][..self.len]
    }
}
