//! The objects of a bucket, through blocking calls. No upload carries more than one part, so each has a time limit, and
//! can be repeated by itself.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path as Key;
use object_store::{GetOptions, GetResult, MultipartUpload, ObjectStore, ObjectStoreExt as _, PutMode};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;

use crate::error::BucketError;
use crate::{Access, StoredFile, s3_config};

/// S3 wants at least 5 MiB in each part but the last, and some stores want them all equal.
const PART_BYTES_MIN: usize = 8 << 20;
/// S3 takes 10,000. The rest is for encryption, and for an estimate that was too low.
const PARTS_PLANNED: u64 = 9_000;
const URL_START: &str = "s3://";

#[derive(Debug)]
pub(crate) struct Bucket {
    client: Client,
    pub(crate) access: Access,
    /// The store has refused a conditional write as unknown.
    lacks_conditions: AtomicBool,
    handle: Handle,
    /// Its thread sends one part while the caller produces the next.
    runtime: Option<Runtime>,
}

/// Its `Debug` output would have the credentials.
struct Client(AmazonS3);

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AmazonS3")
    }
}

/// The bucket and the key of an `s3://` URL.
fn parse_url(path: &Path) -> Result<(&str, Key), BucketError> {
    let parts = path.to_str().and_then(|url| url.split_at_checked(URL_START.len()));
    let (start, rest) = parts.ok_or(BucketError::InvalidUrl)?;
    if !start.eq_ignore_ascii_case(URL_START) || rest.split('/').any(|part| part.trim() != part) {
        return Err(BucketError::InvalidUrl);
    }
    let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
    {
        return Err(BucketError::InvalidUrl);
    }
    Ok((bucket, Key::parse(key).map_err(|_| BucketError::InvalidUrl)?))
}

fn key_of(path: &Path) -> io::Result<Key> {
    Ok(parse_url(path)?.1)
}

impl Bucket {
    pub(crate) fn open(path: &Path, access: &Access) -> io::Result<Self> {
        let client = Client(s3_config::build_client(parse_url(path)?.0, access)?);
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("s3").enable_all().build()?;
        let (access, handle) = (access.clone(), runtime.handle().clone());
        Ok(Self { client, access, lacks_conditions: AtomicBool::new(false), handle, runtime: Some(runtime) })
    }

    pub(crate) fn run<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        self.handle.block_on(request).map_err(|error| s3_config::describe_error(&error, &self.access))
    }

    pub(crate) fn list(&self, dir: &Path, start: &str) -> io::Result<Vec<StoredFile>> {
        let key = key_of(dir)?;
        let prefix = if key.as_ref().is_empty() { start.to_owned() } else { format!("{key}/{start}") };
        let (mut files, mut page_token) = (Vec::new(), None);
        loop {
            let options =
                PaginatedListOptions { delimiter: Some("/".into()), page_token, ..Default::default() };
            let page = self.run(self.client.0.list_paginated(Some(&prefix), options))?;
            files.extend(page.result.objects.iter().filter_map(|object| {
                Some(StoredFile { path: dir.join(object.location.filename()?), bytes: object.size })
            }));
            page_token = page.page_token;
            if page_token.is_none() {
                break;
            }
        }
        // A policy may allow listings only within the prefix, so errors do not count.
        let is_object = |path: &&Path| matches!(self.object_size(path), Ok(Some(_)));
        let named = dir.components().as_path();
        match named.ancestors().take_while(|_| files.is_empty()).find(is_object) {
            None => Ok(files),
            Some(object) => Err(BucketError::PrefixIsObject(object.into()).into()),
        }
    }

    pub(crate) fn has_objects_below(&self, path: &Path) -> io::Result<bool> {
        let options = PaginatedListOptions { max_keys: Some(1), ..Default::default() };
        let page = self.run(self.client.0.list_paginated(Some(&format!("{}/", key_of(path)?)), options))?;
        Ok(!page.result.objects.is_empty())
    }

    pub(crate) fn object_size(&self, path: &Path) -> io::Result<Option<u64>> {
        let key = key_of(path)?;
        if key.as_ref().is_empty() || path.to_string_lossy().ends_with('/') {
            return Ok(None);
        }
        // The answer to a HEAD has no body that would tell a wrong key from a missing bucket.
        let options = PaginatedListOptions { max_keys: Some(1), ..Default::default() };
        let page = self.run(self.client.0.list_paginated(Some(key.as_ref()), options))?;
        Ok(page.result.objects.iter().find(|object| object.location == key).map(|object| object.size))
    }

    fn check_absent(&self, path: &Path) -> io::Result<()> {
        match self.object_size(path)? {
            Some(_) => Err(BucketError::ObjectExists.into()),
            None => Ok(()),
        }
    }

    pub(crate) fn upload(
        &self,
        path: &Path,
        bytes: u64,
        content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<u64> {
        let part_bytes = usize::try_from(bytes / PARTS_PLANNED).unwrap_or(usize::MAX).max(PART_BYTES_MIN);
        let mut upload =
            Upload { bucket: self, path, part_bytes, part: Vec::new(), bytes: 0, parts: None, sending: None };
        let result = content(&mut upload).and_then(|()| upload.complete());
        if let (Err(_), Some(mut parts)) = (&result, upload.parts) {
            upload.sending.inspect(JoinHandle::abort);
            // If this fails too, the parts stay invisible until a lifecycle rule removes them.
            drop(self.run(parts.abort()));
        }
        result.map(|()| upload.bytes)
    }

    pub(crate) fn get(&self, path: &Path, options: GetOptions) -> io::Result<GetResult> {
        self.run(self.client.0.get_opts(&key_of(path)?, options))
    }

    pub(crate) fn remove(&self, paths: &[PathBuf]) -> io::Result<()> {
        let keys = paths.iter().map(|path| key_of(path)).collect::<io::Result<Vec<_>>>()?;
        let deleted = self.client.0.delete_stream(Box::pin(tokio_stream::iter(keys).map(Ok)));
        // Unlike S3, some stores report that an object is gone already.
        let deleted = deleted.filter(|result| !matches!(result, Err(object_store::Error::NotFound { .. })));
        self.run(deleted.collect::<object_store::Result<Vec<_>>>()).map(drop)
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        // Unlike a drop, this may happen within another runtime.
        self.runtime.take().map_or_default(Runtime::shutdown_background);
    }
}

/// An object that is being written. It holds two parts at most.
struct Upload<'a> {
    bucket: &'a Bucket,
    path: &'a Path,
    part_bytes: usize,
    part: Vec<u8>,
    bytes: u64,
    /// `None` while everything fits into one request.
    parts: Option<Box<dyn MultipartUpload>>,
    sending: Option<JoinHandle<object_store::Result<()>>>,
}

impl Upload<'_> {
    fn wait_for_part(&mut self) -> io::Result<()> {
        let Some(sending) = self.sending.take() else { return Ok(()) };
        self.bucket.run(async { sending.await? })
    }

    fn send_part(&mut self) -> io::Result<()> {
        self.wait_for_part()?;
        let bucket = self.bucket;
        let parts = match self.parts.take() {
            Some(parts) => parts,
            None => bucket.run(bucket.client.0.put_multipart(&key_of(self.path)?))?,
        };
        let sending = self.parts.insert(parts).put_part(std::mem::take(&mut self.part).into());
        self.sending = Some(bucket.handle.spawn(sending));
        Ok(())
    }

    fn complete(&mut self) -> io::Result<()> {
        let bucket = self.bucket;
        if self.parts.is_some() {
            self.send_part()?;
            self.wait_for_part()?;
        }
        if let Some(parts) = &mut self.parts {
            // `object_store` has no condition for this request.
            bucket.check_absent(self.path)?;
            return bucket.run(parts.complete()).map(drop);
        }
        let (key, whole) = (key_of(self.path)?, Bytes::from(std::mem::take(&mut self.part)));
        let put =
            |mode: PutMode| bucket.run(bucket.client.0.put_opts(&key, whole.clone().into(), mode.into()));
        let put_unless_listed =
            || bucket.check_absent(self.path).and_then(|()| put(PutMode::Overwrite)).map(drop);
        if bucket.lacks_conditions.load(Ordering::Relaxed) {
            return put_unless_listed();
        }
        match put(PutMode::Create) {
            // S3 also reports a conflict with a request that is still running, and may fail.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                bucket.check_absent(self.path).and(Err(io::Error::other(error)))
            }
            // Some stores have no conditional writes.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                put_unless_listed().inspect(|()| bucket.lacks_conditions.store(true, Ordering::Relaxed))
            }
            result => result.map(drop),
        }
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full part is sent only when more follows, so that the last one is not empty.
        if self.part.len() == self.part_bytes && !bytes.is_empty() {
            self.send_part()?;
            self.part.reserve_exact(self.part_bytes);
        }
        let taken = &bytes[..bytes.len().min(self.part_bytes - self.part.len())];
        self.part.extend_from_slice(taken);
        self.bytes += taken.len() as u64;
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
