//! The one provider of cryptography for TLS, which is ring.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The provider for a client's or a server's configuration.
#[expect(
    deprecated,
    reason = "rustls prefers a provider with a post-quantum key exchange, which ring lacks: SECURITY.md"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes it the provider of the process, unless there is one. reqwest panics without.
pub fn install_provider() {
    _ = Arc::unwrap_or_clone(provider()).install_default();
}
