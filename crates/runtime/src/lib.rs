//! What all async crates share: the functions that spawn tasks, the clock of leases, and the timeouts of requests between nodes.

pub mod clock;
pub mod task;
pub mod timing;

/// Proves once that a struct is `Send` and `Sync`, from a list of all its fields.
///
/// Without this, the compiler repeats the proof through every nested type for each future that holds the struct. For the handles
/// that all request handlers use, that is a large part of the compile time.
#[macro_export]
macro_rules! prove_send_and_sync {
    ($type:ident { $($field:ident),* }) => {
        const _: fn(&$type) = |$type { $($field),* }| {
            fn require<T: Send + Sync>(_: &T) {}
            $(require($field);)*
        };
        // SAFETY: The pattern above names every field, and compiles only if each one is `Send` and `Sync`.
        unsafe impl Send for $type {}
        // SAFETY: The same check applies.
        unsafe impl Sync for $type {}
    };
}
