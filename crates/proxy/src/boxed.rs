//! Boxes futures, so that they are not copied at run time or compiled several times.
use std::pin::Pin;

use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;

/// Boxes and pins the future that `make` returns. Unlike `Box::pin(make())`, this allocates first, so the compiler can build the future in
/// place. Copying large futures would account for a fifth of the CPU cache lines that handling a miss touches.
#[inline]
pub fn in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

/// Spawns `task` like [`tokio::spawn`], which compiles about 10 KiB of code for each type of future. Boxed tasks share that code, at the
/// cost of one allocation.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: BoxFuture<'static, ()> = Box::pin(task);
    tokio::spawn(task)
}
