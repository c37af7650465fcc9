//! Ends the process.

use std::fmt::Display;
use std::io::{self, Write};

/// Prints an error in one line on stderr, and ends the process as [`exit`] does.
pub fn fail(error: &dyn Display, code: u8) -> ! {
    let _ = writeln!(io::stderr(), "error: {error}");
    exit(code)
}

/// Ends the process at once, without running destructors.
///
/// Requests that outlived the shutdown timeout still run on Tokio's threads and use the databases. If `main` returned,
/// the static destructors of RocksDB would run concurrently, and sometimes crash the process. Everything must have been
/// written to disk before this is called.
pub fn exit(code: u8) -> ! {
    // An error, such as a closed terminal, cannot be reported any more.
    let _ = io::stdout().flush();
    let _ = io::stderr().flush();
    // SAFETY: ends the process without running any code of this program or of its libraries.
    unsafe { libc::_exit(i32::from(code)) }
}
