//! An open file: its meta page and its buckets.

use std::io;

use crate::format::{
    BUCKET_BYTES, HEADER_BYTES, META, META_BYTES, MetaPage, candidate_page_sizes, has_magic, take_u16,
    take_u32, take_u64,
};
use crate::rows::{RootPage, Row, Rows};

/// Data with random access, such as a file.
pub trait ReadAt {
    /// Fills `into` with the bytes from `offset` on. Fails if there are not enough.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    /// The total number of bytes.
    fn bytes(&self) -> u64;
}

impl ReadAt for std::fs::File {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        std::os::unix::fs::FileExt::read_exact_at(self, into, offset)
    }

    fn bytes(&self) -> u64 {
        self.metadata().map_or(0, |about| about.len())
    }
}

impl ReadAt for Vec<u8> {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        let end = offset.saturating_add(into.len());
        into.copy_from_slice(self.get(offset..end).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.len() as u64
    }
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    /// An I/O error.
    #[error("cannot read the file")]
    Io(#[from] io::Error),
    /// The file is not a bbolt database.
    #[error("this is not a bbolt database")]
    Foreign,
    /// Both meta pages are damaged.
    #[error("both meta pages are damaged")]
    Meta,
    /// The file is shorter than its meta page says.
    #[error("the file is truncated: expected {told} bytes, found {found}")]
    CutOff {
        /// The size according to the meta page.
        told: u64,
        /// The actual size.
        found: u64,
    },
    /// A page is damaged.
    #[error("page {page} is damaged: {what}")]
    Page {
        /// The page number.
        page: u64,
        /// The kind of damage.
        what: &'static str,
    },
}

/// An open file, which must not change while it is in use.
#[derive(Debug)]
pub struct Reader<S> {
    pub(crate) source: S,
    pub(crate) meta: MetaPage,
}

impl<S: ReadAt> Reader<S> {
    /// Opens a file, using the newer of the two meta pages that is valid.
    pub fn open(source: S) -> Result<Self, BoltError> {
        let first = read_meta(&source, 0)?;
        let second = if let Some(first) = first.meta {
            read_meta(&source, first.page_bytes)?.meta
        } else {
            let at = |size| read_meta(&source, size).ok()?.meta.filter(|meta| meta.page_bytes == size);
            candidate_page_sizes().find_map(at)
        };
        let metas = first.meta.into_iter().chain(second);
        let Some(meta) = metas.max_by_key(|meta| meta.transaction) else {
            return Err(if first.has_magic { BoltError::Meta } else { BoltError::Foreign });
        };
        let (told, found) = (meta.pages.saturating_mul(meta.page_bytes), source.bytes());
        if told > found {
            return Err(BoltError::CutOff { told, found });
        }
        Ok(Self { source, meta })
    }

    /// The size of the database according to its meta page, in bytes. The file may be longer.
    pub fn bytes(&self) -> u64 {
        self.meta.pages * self.meta.page_bytes
    }

    /// The last transaction that wrote to the file. Files written by [`crate::Writer`] have
    /// [`crate::FileLayout::TRANSACTION`].
    pub fn last_txid(&self) -> u64 {
        self.meta.transaction
    }

    /// Reads a value again, or a part of it: see [`Rows::value_offset`].
    pub fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), BoltError> {
        Ok(self.source.read_at(offset, into)?)
    }

    /// The buckets, ordered by name. Use [`Reader::bucket`] to read the rows of one.
    pub fn buckets(&self) -> Result<Rows<'_, S>, BoltError> {
        Rows::new(self, RootPage::Number(self.meta.root))
    }

    /// The names of all buckets, in order.
    pub fn bucket_names(&self) -> Result<Vec<Vec<u8>>, BoltError> {
        let mut names = Vec::new();
        let mut buckets = self.buckets()?;
        while let Some(Row { key, is_bucket, .. }) = buckets.next_row()? {
            if is_bucket {
                names.push(key.to_vec());
            }
        }
        Ok(names)
    }

    /// The sequence number of a bucket; `None` if there is no such bucket.
    pub fn bucket_sequence(&self, name: &[u8]) -> Result<Option<u64>, BoltError> {
        let mut buckets = self.buckets()?;
        while let Some(row) = buckets.next_row()? {
            if row.is_bucket && row.key == name {
                return Ok(row.value.get(8..).and_then(|mut rest| take_u64(&mut rest)));
            }
        }
        Ok(None)
    }

    /// The rows of a bucket; `None` if there is no such bucket.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Rows<'_, S>>, BoltError> {
        let mut buckets = self.buckets()?;
        while let Some(row) = buckets.next_row()? {
            if row.is_bucket && row.key == name {
                let page =
                    bucket_root_page(row.value).ok_or(page_error(self.meta.root, "a bucket is truncated"))?;
                return Rows::new(self, page).map(Some);
            }
        }
        Ok(None)
    }
}

pub(crate) fn page_error(page: u64, what: &'static str) -> BoltError {
    BoltError::Page { page, what }
}

/// The root of the tree of a bucket.
fn bucket_root_page(value: &[u8]) -> Option<RootPage> {
    let (mut header, inline) = value.split_at_checked(BUCKET_BYTES)?;
    Some(match take_u64(&mut header)? {
        0 => RootPage::Inline(inline.to_vec()),
        root => RootPage::Number(root),
    })
}

struct MetaPageReadResult {
    meta: Option<MetaPage>,
    has_magic: bool,
}

fn read_meta(source: &impl ReadAt, offset: u64) -> Result<MetaPageReadResult, BoltError> {
    let mut page = [0; HEADER_BYTES + META_BYTES];
    match source.read_at(offset, &mut page) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            return Ok(MetaPageReadResult { meta: None, has_magic: false });
        }
        Err(error) => return Err(error.into()),
    }
    let Some((mut header, meta)) = page.split_last_chunk::<META_BYTES>() else { return Err(BoltError::Meta) };
    let _number = take_u64(&mut header);
    let is_meta = take_u16(&mut header) == Some(META);
    let _rest = (take_u16(&mut header), take_u32(&mut header));
    Ok(MetaPageReadResult { meta: MetaPage::decode(meta).filter(|_| is_meta), has_magic: has_magic(meta) })
}
