//! Reads an object as one stream, which every store can send. A stream that breaks is continued with a range, or, if the store
//! has none, read again up to the same place.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf as _, Bytes};
use object_store::{GetOptions, GetRange, ObjectMeta};
use tokio_stream::{Stream, StreamExt as _};

use crate::error::BucketError;
use crate::s3::Bucket;
use crate::s3_config;

/// An object that is being read.
pub(crate) struct Download {
    bucket: Arc<Bucket>,
    path: PathBuf,
    /// Every stream must be of the object that the first was of.
    object: ObjectMeta,
    stream: Pin<Box<dyn Stream<Item = object_store::Result<Bytes>> + Send>>,
    /// Where the stream is in the object, and how much of the object has arrived.
    stream_position: u64,
    received: u64,
    lacks_ranges: bool,
    piece: Bytes,
}

impl Download {
    pub(crate) fn start(bucket: &Arc<Bucket>, path: &Path) -> io::Result<Self> {
        let found = bucket.get(path, GetOptions::new())?;
        Ok(Self {
            bucket: Arc::clone(bucket),
            path: path.to_owned(),
            object: found.meta.clone(),
            stream: found.into_stream(),
            stream_position: 0,
            received: 0,
            lacks_ranges: false,
            piece: Bytes::new(),
        })
    }

    /// Waits for bytes that have not arrived yet.
    fn receive(&mut self) -> io::Result<()> {
        let mut failing_since: Option<Instant> = None;
        while self.piece.is_empty() {
            let next = self.bucket.run(self.stream.try_next());
            match next.and_then(|piece| piece.ok_or_else(|| io::Error::other("the download has ended early")))
            {
                Ok(mut piece) => {
                    let known = usize::try_from(self.received - self.stream_position).unwrap_or(usize::MAX);
                    self.stream_position += piece.len() as u64;
                    self.received = self.received.max(self.stream_position);
                    piece.advance(known.min(piece.len()));
                    self.piece = piece;
                }
                Err(error) => {
                    let since = *failing_since.get_or_insert_with(Instant::now);
                    if since.elapsed() > s3_config::retry_timeout(&self.bucket.access) {
                        return Err(error);
                    }
                    std::thread::sleep(since.elapsed().min(s3_config::RETRY_PAUSE_MAX));
                    self.resume()?;
                }
            }
        }
        Ok(())
    }

    fn resume(&mut self) -> io::Result<()> {
        let rest = GetOptions::new().with_range(Some(GetRange::Offset(self.received)));
        let ranged = (!self.lacks_ranges).then(|| self.bucket.get(&self.path, rest)).and_then(Result::ok);
        self.lacks_ranges = ranged.is_none();
        let found = ranged.map_or_else(|| self.bucket.get(&self.path, GetOptions::new()), Ok)?;
        if (found.meta.size, &found.meta.e_tag) != (self.object.size, &self.object.e_tag) {
            return Err(BucketError::ObjectChanged.into());
        }
        self.stream_position = found.range.start;
        self.stream = found.into_stream();
        Ok(())
    }
}

impl Read for Download {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() && self.received < self.object.size {
            self.receive()?;
        }
        (&mut self.piece).reader().read(into)
    }
}
