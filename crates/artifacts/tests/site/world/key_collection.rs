//! Delays the collection of keys after a crash, which takes long only in a large cache.
use std::ffi::CStr;

use parking_lot::Mutex;

/// A cache that is opened while this is locked collects no keys until it is unlocked.
pub(crate) static KEY_COLLECTION: Mutex<()> = Mutex::new(());

/// Takes the place of the function in the C library, with which each new thread names itself before it runs.
///
/// # Safety
/// `name` must end with a NUL, as `pthread_setname_np(3)` demands.
// SAFETY: it has the signature of the function that it replaces, and no thread of this process names another one.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_setname_np(
    _thread: libc::pthread_t,
    name: *const libc::c_char,
) -> libc::c_int {
    // SAFETY: the name ends with a NUL.
    if unsafe { CStr::from_ptr(name) } == c"sw-keys-missing" {
        drop(KEY_COLLECTION.lock());
    }
    // SAFETY: this call reads the name up to its NUL.
    unsafe { libc::prctl(libc::PR_SET_NAME, name) }
}
