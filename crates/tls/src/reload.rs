//! A TLS configuration that is built from files, and rebuilt when the files change.
//!
//! INVARIANT: the certificate with its key, the CAs and the CRL are each reloaded by themselves. If one of them is not valid
//! (it is still being written, or a key does not match), only its own previous content stays in use. Each reason is logged once,
//! and each access tries again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use crate::TlsError;
use crate::files::{FileMetadataSnapshot, OwnCertificate};
use crate::recheck::CurrentTrust;
use crate::revocation::RevokedSerials;
use crate::settings::{CertPair, Trust};
use crate::trust::{CertUsage, TrustedCas};

/// The settings of a server or a client.
pub(crate) trait ConfigSource: Send + Sync + 'static {
    /// The type of the configuration.
    type Config: Send + Sync + 'static;

    /// Builds the configuration. It may fail because of the settings, but not because of `contents`.
    fn build(&self, contents: FileContents) -> Result<Self::Config, TlsError>;
}

/// The last valid content of each file that is set.
pub(crate) struct FileContents {
    pub(crate) own: Option<Arc<OwnCertificate>>,
    pub(crate) roots: Option<Arc<TrustedCas>>,
    pub(crate) revoked: Option<Arc<RevokedSerials>>,
}

/// The files of a server or a client.
pub(crate) struct WatchedFiles {
    pub(crate) own: Option<Watched<OwnCertificate>>,
    pub(crate) roots: Option<Watched<TrustedCas>>,
    pub(crate) revoked: Option<Watched<RevokedSerials>>,
}

/// A value that is read from files which change together.
pub(crate) struct Watched<T> {
    files: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T, TlsError> + Send>,
    stamp: FileMetadataSnapshot,
    last_error: Option<String>,
    value: Arc<T>,
}

/// See the module documentation.
pub(crate) struct Reloadable<S: ConfigSource> {
    source: S,
    files: Mutex<WatchedFiles>,
    config: ArcSwap<S::Config>,
    trust: CurrentTrust,
}

impl<S: ConfigSource> Reloadable<S> {
    pub(crate) fn new(source: S, files: WatchedFiles) -> Result<Self, TlsError> {
        let contents = files.contents();
        let trust = CurrentTrust::new(contents.roots.clone(), contents.revoked.clone());
        let config = ArcSwap::from_pointee(source.build(contents)?);
        Ok(Self { source, files: Mutex::new(files), config, trust })
    }

    /// The source of the configuration.
    pub(crate) fn source(&self) -> &S {
        &self.source
    }

    /// The current configuration, rebuilt if the files have changed.
    pub(crate) fn current(&self) -> Arc<S::Config> {
        self.refresh().0
    }

    /// Like [`Self::current`], and whether the configuration was rebuilt by this call.
    pub(crate) fn refresh(&self) -> (Arc<S::Config>, bool) {
        let mut files = self.files.lock();
        let is_new = files.reload();
        if is_new {
            let contents = files.contents();
            self.trust.set(contents.roots.clone(), contents.revoked.clone());
            let config = self.source.build(contents).expect("the same settings were accepted at the start");
            self.config.store(Arc::new(config));
        }
        drop(files);
        (self.config.load_full(), is_new)
    }

    /// See [`CurrentTrust::wait_revoked`].
    pub(crate) fn wait_revoked(
        &self,
        chain: Option<&[CertificateDer<'static>]>,
        usage: CertUsage,
    ) -> impl Future<Output = ()> + use<S> {
        self.trust.wait_revoked(chain.unwrap_or_default().to_vec(), usage)
    }
}

impl WatchedFiles {
    fn contents(&self) -> FileContents {
        FileContents {
            own: self.own.as_ref().map(Watched::value),
            roots: self.roots.as_ref().map(Watched::value),
            revoked: self.revoked.as_ref().map(Watched::value),
        }
    }

    /// Returns whether anything is new.
    fn reload(&mut self) -> bool {
        let are_new = [
            self.own.as_mut().is_some_and(Watched::reload),
            self.roots.as_mut().is_some_and(Watched::reload),
            self.revoked.as_mut().is_some_and(Watched::reload),
        ];
        are_new.contains(&true)
    }
}

impl Watched<OwnCertificate> {
    pub(crate) fn pair(pair: &CertPair) -> Result<Self, TlsError> {
        let pair = pair.clone();
        Self::new(vec![pair.cert.clone(), pair.key.clone()], move || OwnCertificate::read(&pair))
    }
}

impl Watched<TrustedCas> {
    /// The CAs of the system are read only once.
    pub(crate) fn roots(trust: &Trust) -> Result<Self, TlsError> {
        match trust.clone() {
            Trust::File(path) => Self::new(vec![path.clone()], move || TrustedCas::read(&path)),
            Trust::System | Trust::Blindly => Self::new(Vec::new(), TrustedCas::from_system),
        }
    }
}

impl Watched<RevokedSerials> {
    pub(crate) fn crl(path: &Path) -> Result<Self, TlsError> {
        let path = path.to_owned();
        Self::new(vec![path.clone()], move || RevokedSerials::read(&path))
    }
}

impl<T> Watched<T> {
    /// Reads the files for the first time.
    fn new(
        files: Vec<PathBuf>,
        read: impl Fn() -> Result<T, TlsError> + Send + 'static,
    ) -> Result<Self, TlsError> {
        // The state is recorded before the files are read, so that a change in between is detected later.
        let stamp = FileMetadataSnapshot::read(&files);
        let value = Arc::new(read()?);
        Ok(Self { files, read: Box::new(read), stamp, last_error: None, value })
    }

    fn value(&self) -> Arc<T> {
        Arc::clone(&self.value)
    }

    /// Reads the files if they have changed. Returns whether the value is new.
    fn reload(&mut self) -> bool {
        let stamp = FileMetadataSnapshot::read(&self.files);
        if self.stamp == stamp {
            return false;
        }
        match (self.read)() {
            Ok(value) => {
                (self.value, self.stamp, self.last_error) = (Arc::new(value), stamp, None);
                tracing::info!(files = self.file_names(), "reloaded changed TLS files");
                true
            }
            Err(error) => {
                let text = error.to_string();
                if self.last_error.as_ref() != Some(&text) {
                    tracing::error!(
                        error = text,
                        files = self.file_names(),
                        "cannot load changed TLS files; the previous ones stay in use"
                    );
                    self.last_error = Some(text);
                }
                false
            }
        }
    }

    fn file_names(&self) -> String {
        self.files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(", ")
    }
}
