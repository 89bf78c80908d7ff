//! TLS: trusted authorities and the client's certificate.

use redis::{ConnectionInfo, RedisResult};

/// Settings for addresses with TLS; empty in a build without the feature `tls`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tls {
    /// Trusted instead of the system's authorities, PEM.
    #[cfg(feature = "tls")]
    pub(crate) authorities: Option<Vec<u8>>,
    /// The client's certificate and key.
    #[cfg(feature = "tls")]
    pub(crate) identity: Option<redis::ClientTlsConfig>,
}

impl Tls {
    /// That address with these settings, if it uses TLS.
    #[cfg(feature = "tls")]
    pub(crate) fn apply(&self, info: ConnectionInfo) -> RedisResult<ConnectionInfo> {
        if !matches!(info.addr(), redis::ConnectionAddr::TcpTls { .. }) {
            return Ok(info);
        }
        // rustls needs a provider of cryptography. Unless the program has set one, it is ring.
        if rustls::crypto::CryptoProvider::get_default().is_none() {
            // Another thread may have been faster.
            let _ = rustls::crypto::ring::default_provider().install_default();
        }
        if self.authorities.is_none() && self.identity.is_none() {
            return Ok(info);
        }
        let certificates =
            redis::TlsCertificates { client_tls: self.identity.clone(), root_cert: self.authorities.clone() };
        Ok(redis::Client::build_with_tls(info, certificates)?.get_connection_info().clone())
    }

    #[cfg(not(feature = "tls"))]
    pub(crate) fn apply(&self, info: ConnectionInfo) -> RedisResult<ConnectionInfo> {
        Ok(info)
    }
}
