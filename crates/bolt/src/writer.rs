//! Writes a file in one go, from sorted buckets and rows.
//!
//! The meta pages are at the beginning of the file, but their content is only known at the end. So all data is written
//! twice, and the first pass discards the output.

use std::io::{self, Sink, Write};

use crate::format::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, FREELIST, HEADER_BYTES, IS_BUCKET, LEAF, META, MetaPage, PAGE_BYTES,
};

/// Padding for incomplete pages.
const ZEROS: [u8; PAGE_BYTES as usize] = [0; PAGE_BYTES as usize];

/// A leaf continues on overflow pages while more than this fraction of it would be padding, up to this size.
const PADDING_DIVISOR: usize = 16;
const LEAF_BYTES_MAX: usize = 64 << 10;

/// The result of the first pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileLayout {
    root: u64,
    freelist: u64,
    pages: u64,
}

impl FileLayout {
    /// The transaction number in files written by this crate. Any later write to a file increases it.
    pub const TRANSACTION: u64 = 1;

    /// The size of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES
    }
}

/// Why a file cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// An I/O error.
    #[error("cannot write the file")]
    Io(#[from] io::Error),
    /// Buckets or rows are not in ascending order.
    #[error("{0} is out of order")]
    Order(&'static str),
    /// A row without a bucket.
    #[error("a row was written before the first bucket")]
    Homeless,
    /// A row is too large; the size includes the rest of its page.
    #[error("a row of {0} bytes is too long for the format")]
    Length(usize),
    /// The second pass wrote different data than the first one.
    #[error("the data changed between the two passes")]
    Changed,
}

/// Writes one pass.
#[derive(Debug)]
pub struct Writer<W> {
    sink: W,
    next: u64,
    expected: Option<FileLayout>,
    /// The name of the current bucket, and its rows.
    bucket: Option<(Vec<u8>, u64, TreeBuilder)>,
    buckets: TreeBuilder,
}

impl Writer<Sink> {
    /// Starts the first pass.
    pub fn for_layout_pass() -> Self {
        Self { sink: io::sink(), next: 2, expected: None, bucket: None, buckets: TreeBuilder::default() }
    }

    /// Like [`Self::put`], for a value of this length.
    pub fn put_placeholder(&mut self, key: &[u8], value_bytes: usize) -> Result<(), WriteError> {
        self.put_row(key, RowValue { data: &[], length: value_bytes })
    }
}

impl<W: Write> Writer<W> {
    /// Starts the second pass, which must write the same data again, to `sink`.
    pub fn begin(mut sink: W, measured: FileLayout) -> Result<Self, WriteError> {
        for number in 0..2 {
            let mut page = page_header(number, META, 0, 0);
            let meta = MetaPage {
                page_bytes: PAGE_BYTES,
                root: measured.root,
                freelist: measured.freelist,
                pages: measured.pages,
                transaction: number,
            };
            meta.encode(&mut page);
            page.resize(PAGE_BYTES as usize, 0);
            sink.write_all(&page)?;
        }
        Ok(Self { sink, next: 2, expected: Some(measured), bucket: None, buckets: TreeBuilder::default() })
    }

    /// Starts a bucket. Names must be in ascending order.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.bucket_with_sequence(name, 0)
    }

    /// Like [`Self::bucket`], with a sequence number in its header.
    pub fn bucket_with_sequence(&mut self, name: &[u8], sequence: u64) -> Result<(), WriteError> {
        self.end_bucket()?;
        self.bucket = Some((name.to_vec(), sequence, TreeBuilder::default()));
        Ok(())
    }

    /// Adds a row to the current bucket. Keys must not be empty and must be in ascending order.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        self.put_row(key, value.into())
    }

    fn put_row(&mut self, key: &[u8], value: RowValue<'_>) -> Result<(), WriteError> {
        let Some((.., tree)) = &mut self.bucket else { return Err(WriteError::Homeless) };
        tree.add_row(key, value, 0, &mut PageWriter { sink: &mut self.sink, next: &mut self.next })
    }

    /// Completes the file and returns the sink.
    pub fn finish(mut self) -> Result<(W, FileLayout), WriteError> {
        self.end_bucket()?;
        let mut pages = PageWriter { sink: &mut self.sink, next: &mut self.next };
        let root = std::mem::take(&mut self.buckets).finish(&mut pages)?;
        let freelist = pages.write(FREELIST, 0, &[], 0)?;
        let measured = FileLayout { root, freelist, pages: self.next };
        if self.expected.is_some_and(|expected| expected != measured) {
            return Err(WriteError::Changed);
        }
        self.sink.flush()?;
        Ok((self.sink, measured))
    }

    fn end_bucket(&mut self) -> Result<(), WriteError> {
        let Some((name, sequence, tree)) = self.bucket.take() else { return Ok(()) };
        let mut pages = PageWriter { sink: &mut self.sink, next: &mut self.next };
        let root = tree.finish(&mut pages)?;
        let mut value = [0; BUCKET_BYTES];
        value[..8].copy_from_slice(&root.to_le_bytes());
        value[8..].copy_from_slice(&sequence.to_le_bytes());
        self.buckets.add_row(&name, value[..].into(), IS_BUCKET, &mut pages)
    }
}

/// The value of a row. In the first pass, its data may be left out.
#[derive(Clone, Copy, Default)]
struct RowValue<'a> {
    data: &'a [u8],
    length: usize,
}

impl<'a> From<&'a [u8]> for RowValue<'a> {
    fn from(data: &'a [u8]) -> Self {
        Self { data, length: data.len() }
    }
}

/// The output for pages, and the next page number.
struct PageWriter<'a, W> {
    sink: &'a mut W,
    next: &'a mut u64,
}

impl<W: Write> PageWriter<'_, W> {
    /// Writes a page with its overflow pages and returns its number.
    fn write(&mut self, kind: u16, count: u16, body: &[&[u8]], body_bytes: usize) -> Result<u64, WriteError> {
        let length = HEADER_BYTES + body_bytes;
        let whole = length.next_multiple_of(PAGE_BYTES as usize);
        let pages = whole / PAGE_BYTES as usize;
        let number = *self.next;
        let overflow = u32::try_from(pages - 1).map_err(|_| WriteError::Length(length))?;
        self.sink.write_all(&page_header(number, kind, count, overflow))?;
        body.iter().try_for_each(|part| self.sink.write_all(part))?;
        self.sink.write_all(ZEROS.get(..whole - length).unwrap_or_default())?;
        *self.next += pages as u64;
        Ok(number)
    }
}

fn page_header(number: u64, kind: u16, count: u16, overflow: u32) -> Vec<u8> {
    let mut page = Vec::with_capacity(HEADER_BYTES);
    page.extend_from_slice(&number.to_le_bytes());
    page.extend_from_slice(&kind.to_le_bytes());
    page.extend_from_slice(&count.to_le_bytes());
    page.extend_from_slice(&overflow.to_le_bytes());
    page
}

/// A tree that grows at its end. Stores the incomplete page of each level; the first level contains the leaves.
#[derive(Debug, Default)]
struct TreeBuilder {
    levels: Vec<PendingPage>,
    /// The last key.
    last: Vec<u8>,
}

/// An incomplete page.
#[derive(Debug, Default)]
struct PendingPage {
    elements: Vec<PageElement>,
    keys_and_values: Vec<u8>,
    /// Their length, including values that were left out.
    data_bytes: usize,
    /// The key of the first element.
    first: Vec<u8>,
    /// Whether other pages of this level have been written.
    has_earlier_pages: bool,
}

#[derive(Clone, Copy, Debug)]
struct PageElement {
    /// For a leaf the flags, for a branch the number of the child page.
    number: u64,
    key_bytes: u32,
    value_bytes: u32,
}

impl TreeBuilder {
    fn add_row<W: Write>(
        &mut self,
        key: &[u8],
        value: RowValue<'_>,
        flags: u32,
        pages: &mut PageWriter<'_, W>,
    ) -> Result<(), WriteError> {
        if *key <= *self.last {
            return Err(WriteError::Order("a key"));
        }
        self.last.clear();
        self.last.extend_from_slice(key);
        self.add_element(0, key, value, u64::from(flags), pages)
    }

    fn add_element<W: Write>(
        &mut self,
        depth: usize,
        key: &[u8],
        value: RowValue<'_>,
        number: u64,
        pages: &mut PageWriter<'_, W>,
    ) -> Result<(), WriteError> {
        if self.levels.len() == depth {
            self.levels.push(PendingPage::default());
        }
        let added = ELEMENT_BYTES + key.len() + value.length;
        if self.levels.get(depth).is_some_and(|level| level.is_full(depth == 0, added)) {
            self.flush(depth, pages)?;
        }
        let Some(level) = self.levels.get_mut(depth) else { return Ok(()) };
        let too_long = |_| WriteError::Length(added);
        let key_bytes = u32::try_from(key.len()).map_err(too_long)?;
        let value_bytes = u32::try_from(value.length).map_err(too_long)?;
        if level.elements.is_empty() {
            level.first.clear();
            level.first.extend_from_slice(key);
        }
        level.elements.push(PageElement { number, key_bytes, value_bytes });
        level.keys_and_values.extend_from_slice(key);
        level.keys_and_values.extend_from_slice(value.data);
        level.data_bytes += key.len() + value.length;
        Ok(())
    }

    /// Writes the page of a level and adds it to the level above.
    fn flush<W: Write>(&mut self, depth: usize, pages: &mut PageWriter<'_, W>) -> Result<(), WriteError> {
        let Some(level) = self.levels.get_mut(depth) else { return Ok(()) };
        let number = level.write(depth == 0, pages)?;
        let first = std::mem::take(&mut level.first);
        self.add_element(depth + 1, &first, RowValue::default(), number, pages)
    }

    /// Writes all incomplete pages and returns the number of the root page.
    fn finish<W: Write>(mut self, pages: &mut PageWriter<'_, W>) -> Result<u64, WriteError> {
        if self.levels.is_empty() {
            self.levels.push(PendingPage::default());
        }
        let mut depth = 0;
        loop {
            let Some(level) = self.levels.get_mut(depth) else { return Err(WriteError::Order("a level")) };
            let is_only = !level.has_earlier_pages;
            match level.elements.as_slice() {
                // The only page of the level below is the root.
                [only] if depth > 0 && is_only => return Ok(only.number),
                [] if !is_only => {}
                _ if is_only => return level.write(depth == 0, pages),
                _ => self.flush(depth, pages)?,
            }
            depth += 1;
        }
    }
}

impl PendingPage {
    fn encoded_len(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data_bytes
    }

    /// Whether an element of `added` bytes belongs on the next page.
    fn is_full(&self, is_leaf: bool, added: usize) -> bool {
        let bytes = self.encoded_len();
        if !is_leaf {
            // With fewer than two elements, the upper levels would not get smaller.
            return self.elements.len() >= 2 && bytes + added > PAGE_BYTES as usize;
        }
        let padding = bytes.next_multiple_of(PAGE_BYTES as usize) - bytes;
        let may_end = padding * PADDING_DIVISOR <= bytes || bytes + added > LEAF_BYTES_MAX;
        !self.elements.is_empty() && added > padding && may_end
    }

    fn write<W: Write>(&mut self, is_leaf: bool, pages: &mut PageWriter<'_, W>) -> Result<u64, WriteError> {
        let headers = self.elements.len() * ELEMENT_BYTES;
        let mut body = Vec::with_capacity(headers);
        let mut data = 0;
        for (at, element) in self.elements.iter().enumerate() {
            // Relative to the start of the element.
            let position = headers - at * ELEMENT_BYTES + data;
            let position = u32::try_from(position).map_err(|_| WriteError::Length(position))?;
            if is_leaf {
                for number in [element.number as u32, position, element.key_bytes, element.value_bytes] {
                    body.extend_from_slice(&number.to_le_bytes());
                }
            } else {
                body.extend_from_slice(&position.to_le_bytes());
                body.extend_from_slice(&element.key_bytes.to_le_bytes());
                body.extend_from_slice(&element.number.to_le_bytes());
            }
            data += element.key_bytes as usize + element.value_bytes as usize;
        }
        let count = self.elements.len() as u16;
        let (kind, count) = if is_leaf { (LEAF, count) } else { (BRANCH, count) };
        let number = pages.write(kind, count, &[&body, &self.keys_and_values], headers + self.data_bytes)?;
        self.elements.clear();
        self.keys_and_values.clear();
        self.data_bytes = 0;
        self.has_earlier_pages = true;
        Ok(number)
    }
}
