//! Certificates for tests.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use crate::TlsSettings;

/// Writes a certificate for `host` that is its own authority, and its key.
pub fn self_signed(folder: &Path, host: &str) -> TlsSettings {
    let rcgen::CertifiedKey { cert, signing_key } = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let settings = TlsSettings {
        cert: folder.join("cert.pem"),
        key: folder.join("key.pem"),
        ca_cert: Some(folder.join("cert.pem")),
        node_host: Some(host.to_owned()),
    };
    fs::write(&settings.cert, cert.pem()).unwrap();
    fs::write(&settings.key, signing_key.serialize_pem()).unwrap();
    settings
}
