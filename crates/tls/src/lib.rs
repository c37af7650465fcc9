//! Encryption: certificates from files, the connections that are encrypted with them, and HTTP clients.
//!
//! - The files are read again when they have changed, and new connections use the new certificate. If a file is wrong, they
//!   use the old one.
//! - When the certificate in use expires is a metric, and the log warns before that.
//! - A handshake runs in the task that reads the connection, and has a time limit. So a silent client delays nobody who is
//!   accepted after it.
//! - If connections cannot be accepted, it is tried again for as long as the process lives.
//!
//! Not here: which connections are encrypted, and who has to show a certificate. That is up to `peer` and `server`.

mod followed;
mod expiry;
mod certificates;
mod clients;
mod connections;
mod incoming;
mod provider;
#[cfg(test)]
mod tests;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use certificates::{Certificates, TlsError, TlsSettings};
pub use clients::{http_client, is_http, root_cause, scheme_of, with_causes};
pub use connections::{Accepted, Acceptor, Connector, TcpOrTls, is_not_encrypted, is_wrong_certificate};
pub use followed::{Followed, LOOK_INTERVAL};
pub use incoming::Incoming;
pub use provider::{client_builder, install_provider};
