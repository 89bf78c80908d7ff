//! Certificates in files, which a tool may renew while the client runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use redis::ClientTlsConfig;
use rustls::ClientConfig;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{Connector, FOREIGN_KEY, Tls, identity};
use crate::error::ConfigError;
use crate::mutex::Mutex;

/// Where the files are.
#[derive(Clone, Debug)]
pub(crate) struct Paths {
    pub(crate) authorities: Option<PathBuf>,
    /// The client's certificate and key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
}

/// The files of one client. All its servers share them.
#[derive(Debug)]
pub(crate) struct Files {
    paths: Paths,
    last_good: Mutex<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    tls: Tls,
    /// `None` until a file has changed.
    connector: Option<Connector>,
}

impl Files {
    /// Reads the files for the first time, into `tls`.
    pub(crate) fn open(paths: Paths, tls: &mut Tls) -> Result<Arc<Self>, ConfigError> {
        if let Some(authorities) = &paths.authorities {
            tls.authorities = Some(read(authorities)?);
        }
        if let Some((certificate, key)) = &paths.identity {
            tls.identity = Some(ClientTlsConfig { client_cert: read(certificate)?, client_key: read(key)? });
        }
        Ok(Arc::new(Self { paths, last_good: Mutex::new(Loaded { tls: tls.clone(), connector: None }) }))
    }

    /// Reloads the files, and returns a connector for the last valid ones, or `None` if they have never changed.
    pub(in crate::transport) async fn renewed(self: &Arc<Self>, within: Duration) -> Option<Connector> {
        let files = self.clone();
        // A file system that hangs must stop neither the renewals nor this connection.
        let _ = timeout(within, spawn_blocking(move || files.reload())).await;
        self.last_good.lock().connector.clone()
    }

    /// Reloads the CAs and the client certificate separately, so that a bad file for one does not block the other.
    fn reload(&self) {
        if let Some(file) = &self.paths.authorities {
            warn_if_unusable(file, self.reload_authorities(file));
        }
        if let Some((certificate, key)) = &self.paths.identity {
            warn_if_unusable(certificate, self.reload_identity(certificate, key));
        }
    }

    fn reload_authorities(&self, file: &Path) -> Result<(), String> {
        let Some(old) = self.last_good.lock().tls.authorities.clone() else { return Ok(()) };
        let new = read_again(file, &old)?;
        if new == old {
            return Ok(());
        }
        self.change(|tls| tls.authorities = Some(new))
    }

    fn reload_identity(&self, certificate: &Path, key: &Path) -> Result<(), String> {
        let Some(old) = self.last_good.lock().tls.identity.clone() else { return Ok(()) };
        let new = ClientTlsConfig {
            client_cert: read_again(certificate, &old.client_cert)?,
            client_key: read_again(key, &old.client_key)?,
        };
        if new.client_cert == old.client_cert && new.client_key == old.client_key {
            return Ok(());
        }
        check_pair(&new)?;
        self.change(|tls| tls.identity = Some(new))
    }

    /// Changes the settings, unless they cannot work.
    fn change(&self, change: impl FnOnce(&mut Tls)) -> Result<(), String> {
        let mut tls = self.last_good.lock().tls.clone();
        change(&mut tls);
        // This may read the system's CAs, so it must not hold the mutex, which the keeper also takes.
        let connector = tls.connector()?;
        *self.last_good.lock() = Loaded { tls, connector };
        Ok(())
    }
}

fn read(file: &Path) -> Result<Vec<u8>, ConfigError> {
    fs::read(file)
        .map_err(|error| ConfigError::UnreadableFile { file: file.to_owned(), cause: error.to_string() })
}

/// A pipe keeps its `old` content: it can be read only once, and opening it again may block.
fn read_again(file: &Path, old: &[u8]) -> Result<Vec<u8>, String> {
    if fs::metadata(file).is_ok_and(|found| !found.is_file()) {
        return Ok(old.to_vec());
    }
    read(file).map_err(|error| error.to_string())
}

/// Checks that the key matches the certificate. rustls cannot parse X.509 v1, which `openssl x509 -req` produces, so this looks
/// for the public key's encoding in the certificate's.
fn check_pair(pem: &ClientTlsConfig) -> Result<(), String> {
    let pair = identity(pem, ClientConfig::builder().crypto_provider())?;
    let (Some(certificate), Some(key)) = (pair.cert.first(), pair.key.public_key()) else { return Ok(()) };
    let has_key = certificate.windows(key.len()).any(|part| part == key.as_ref());
    if has_key { Ok(()) } else { Err(FOREIGN_KEY.to_owned()) }
}

fn warn_if_unusable(file: &Path, reloaded: Result<(), String>) {
    if let Err(why) = reloaded {
        crate::logging::event!(
            WARN,
            [file = file.to_owned()],
            ?file,
            why,
            "the last good certificates stay in use"
        );
    }
}
