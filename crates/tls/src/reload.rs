//! A value that is built from files, and rebuilt when the files change.
//!
//! INVARIANT: if the changed files are not valid (they are still being written, or a key does not match), the previous
//! value stays in use. Each reason is logged once, and each access tries again.

use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::TlsError;
use crate::files::FileMetadataSnapshot;

/// A value that is built from files.
pub(crate) trait FileSource: Send + Sync + 'static {
    /// The type of the value.
    type Value: Send + Sync + 'static;

    /// The files.
    fn files(&self) -> Vec<PathBuf>;

    /// Reads the files and builds the value.
    fn load(&self) -> Result<Self::Value, TlsError>;
}

/// See the module documentation.
pub(crate) struct Reloadable<S: FileSource> {
    source: S,
    files: Vec<PathBuf>,
    value: ArcSwap<S::Value>,
    refresh: Mutex<ReloadState>,
}

struct ReloadState {
    stamp: FileMetadataSnapshot,
    last_error: Option<String>,
}

impl<S: FileSource> Reloadable<S> {
    /// Reads the files for the first time.
    pub(crate) fn new(source: S) -> Result<Self, TlsError> {
        let files = source.files();
        // The state is recorded before the files are read, so that a change in between is detected later.
        let stamp = FileMetadataSnapshot::read(&files);
        let value = ArcSwap::from_pointee(source.load()?);
        Ok(Self { source, files, value, refresh: Mutex::new(ReloadState { stamp, last_error: None }) })
    }

    /// The source of the value.
    pub(crate) fn source(&self) -> &S {
        &self.source
    }

    /// The current value, rebuilt if the files have changed.
    pub(crate) fn current(&self) -> Arc<S::Value> {
        self.refresh().0
    }

    /// Like [`Self::current`], and whether the value was rebuilt by this call.
    pub(crate) fn refresh(&self) -> (Arc<S::Value>, bool) {
        let mut is_new = false;
        let stamp = FileMetadataSnapshot::read(&self.files);
        let mut state = self.refresh.lock();
        if state.stamp != stamp {
            match self.source.load() {
                Ok(product) => {
                    self.value.store(Arc::new(product));
                    (state.stamp, state.last_error) = (stamp, None);
                    is_new = true;
                    tracing::info!(files = self.file_names(), "reloaded changed TLS files");
                }
                Err(error) => {
                    let text = error.to_string();
                    if state.last_error.as_ref() != Some(&text) {
                        tracing::error!(
                            error = text,
                            files = self.file_names(),
                            "cannot load changed TLS files; the previous ones stay in use"
                        );
                        state.last_error = Some(text);
                    }
                }
            }
        }
        drop(state);
        (self.value.load_full(), is_new)
    }

    fn file_names(&self) -> String {
        self.files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(", ")
    }
}
