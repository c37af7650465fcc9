//! Starts tasks and blocking threads of tokio. Each type of future or closure that tokio is given gets about 6 kB of machine code
//! of its own. So they are boxed here, which leaves one type per type of result.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// As [`tokio::spawn`].
#[track_caller]
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_on(future, &Handle::current())
}

/// As [`Handle::spawn`].
pub fn spawn_on<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
    runtime: &Handle,
) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    runtime.spawn(future)
}

/// As [`tokio::task::spawn_blocking`].
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}
