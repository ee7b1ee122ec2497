//! A disk whose reads fail for a while.
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::site::Site;
use crate::world::catalog::Repository;
use crate::{ONE_TEST, bundles, offline_site};

const MINUTE: Duration = Duration::from_mins(1);

static READS_FAIL: AtomicBool = AtomicBool::new(false);

/// Reads of all cache files time out until this is dropped, except for direct ones.
struct Outage;

impl Outage {
    fn begin() -> Self {
        READS_FAIL.store(true, Ordering::SeqCst);
        Self
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        READS_FAIL.store(false, Ordering::SeqCst);
    }
}

/// Takes the place of the function in the C library.
///
/// # Safety
/// `buffer` must be valid for writes of `len` bytes, as pread(2) demands.
// SAFETY: it has the signature and the contract of the function that it replaces.
#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(
    file: libc::c_int,
    buffer: *mut libc::c_void,
    len: libc::size_t,
    offset: libc::off64_t,
) -> libc::ssize_t {
    if READS_FAIL.load(Ordering::SeqCst) {
        // SAFETY: the call has no preconditions.
        let errno = unsafe { libc::__errno_location() };
        // SAFETY: it points to a variable of this thread.
        unsafe { errno.write(libc::ETIMEDOUT) };
        return -1;
    }
    let vector = libc::iovec { iov_base: buffer, iov_len: len };
    // SAFETY: with one buffer, this call has the same contract.
    unsafe { libc::preadv64(file, &raw const vector, 1, offset) }
}

#[test]
fn kept_files_outlast_reads_that_fail_for_a_while() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model, Repository::Large]);
    let site = Site::start(offline_site(1)).expect("a node");
    let versions = [Repository::Model, Repository::Large].map(|kind| kind.version(0));
    for version in versions {
        site.import(version);
    }
    site.timeline.rest();

    let outage = Outage::begin();
    for version in versions {
        assert!(site.download(0, version).is_err(), "{version:?}");
    }
    site.timeline.pass(MINUTE);
    drop(outage);

    site.timeline.pass(MINUTE);
    for version in versions {
        assert_eq!(site.download(0, version), Ok(()), "{version:?}");
    }
}

#[test]
fn a_ledger_that_cannot_be_read_does_not_pass_for_an_empty_one() {
    let _alone = ONE_TEST.lock();
    bundles::prepare(&[Repository::Model]);
    let site = Site::start(offline_site(1)).expect("a node");
    site.import(Repository::Model.version(0));
    site.timeline.rest();

    let _outage = Outage::begin();
    let opening = site.machines[0].spawn(|node| async move { node.open_ledger().await });
    let refusal = site.finish(opening).expect("an end").expect_err("a refusal").to_string();
    assert!(refusal.contains("the ledger cannot be read"), "{refusal}");
}
