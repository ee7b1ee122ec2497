//! Helpers that box futures, to avoid copying large futures and to reduce the amount of compiled code.
use std::pin::Pin;

use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;

/// Boxes and pins the future that `make` returns. Unlike `Box::pin(make())`, this allocates first, so the compiler can build the future in
/// place instead of copying it. Such copies would make up a fifth of the memory that the proxy touches for a cache miss.
#[inline]
pub fn in_place<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

/// Boxes `task` and spawns it. [`tokio::spawn`] generates about 10 KiB of code for each type of future. Boxed tasks all have one type, so
/// they share that code at the cost of one allocation.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: BoxFuture<'static, ()> = Box::pin(task);
    tokio::spawn(task)
}
