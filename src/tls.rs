//! The released API of TLS.

pub use quiver_tls::{
    Accepted, Acceptor, Certificates, Connector, Followed, Incoming, LOOK_INTERVAL, TcpOrTls, TlsError, TlsSettings,
    http_client, is_http, is_not_encrypted, is_wrong_certificate, root_cause, scheme_of, with_causes,
};
