//! The implementation of the cryptography in TLS.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, ConfigBuilder, ConfigSide, WantsVerifier, WantsVersions};

/// Installs `ring` as the provider of this process, unless it has one. An HTTP client cannot be built without one.
pub fn install_provider() {
    provider();
}

#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange, but the alternative adds a large C library to every build"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    loop {
        if let Some(provider) = CryptoProvider::get_default() {
            return Arc::clone(provider);
        }
        // This fails if another thread was faster.
        let _ = rustls::crypto::ring::default_provider().install_default();
    }
}

/// Begins the configuration of a client.
pub fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    with_versions(ClientConfig::builder_with_provider(provider()))
}

#[expect(clippy::expect_used, reason = "a provider has cipher suites for TLS 1.2 or 1.3")]
pub(crate) fn with_versions<S: ConfigSide>(
    builder: ConfigBuilder<S, WantsVersions>,
) -> ConfigBuilder<S, WantsVerifier> {
    builder.with_safe_default_protocol_versions().expect("the TLS provider supports no protocol version")
}
