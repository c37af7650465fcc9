//! The process's limit of open files, and how many of them client connections may use.

use std::io;

/// Open files reserved for both databases, indexes, snapshots and connections to other nodes.
const OWN_FILES_MAX: u64 = 2048;

/// Connections that a listener may have beyond those it serves: for calls that wait, and for health checks.
const SPARE_MAX: usize = 2048;
/// What is left of them where the limit of open files is low. [`OWN_FILES_MAX`] has room for these.
const SPARE_MIN: usize = 128;

/// Raises the soft limit to the hard limit. Returns how many connections each of the two listeners may then serve, at most
/// `wanted`, and how many it may have open beyond them. Clients can wait for a connection, but a database that cannot open
/// a file stops writing.
pub(super) fn connections_max(wanted: usize) -> (usize, usize) {
    let limit = match raise_limit() {
        Ok(limit) => limit,
        Err(error) => {
            tracing::warn!(%error, "cannot read or raise the limit of open files; check that it suffices (ulimit -n)");
            return (wanted, SPARE_MAX);
        }
    };
    let possible = usize::try_from(limit.saturating_sub(OWN_FILES_MAX) / 2).unwrap_or(usize::MAX).max(1);
    if possible < wanted {
        tracing::warn!(
            limit,
            connections = possible,
            "the limit of open files is too low for service.max_connections, so fewer connections are served; raise it \
             (ulimit -n, LimitNOFILE)",
        );
    }
    let served = wanted.min(possible);
    (served, (possible - served).clamp(SPARE_MIN, SPARE_MAX))
}

/// Raises the soft limit and returns it.
fn raise_limit() -> io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is a local variable, and `getrlimit` writes all of it.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: `limit` is only read. Raising the limit does not affect open files.
    if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(limit.rlim_cur)
}
