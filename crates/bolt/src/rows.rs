//! Iteration over the rows of a tree, in order and with one page per level in memory.

use std::ops::Range;

use crate::format::{
    BRANCH, DEPTH_MAX, ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, LEAF, PAGE_BYTES_MAX, take_u16, take_u32,
    take_u64,
};
use crate::reader::{BoltError, ReadAt, Reader, page_error};

/// A row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value; for a nested bucket, the bucket header.
    pub value: &'a [u8],
    /// Whether the row is a bucket.
    pub is_bucket: bool,
}

/// The location of the root page of a tree.
pub(crate) enum RootPage {
    Number(u64),
    /// Stored in the row of the bucket.
    Inline(Vec<u8>),
}

/// An iterator over the rows of a tree.
#[derive(Debug)]
pub struct Rows<'a, S> {
    reader: &'a Reader<S>,
    levels: Vec<PageCursor>,
    /// The last returned key. The next one must be greater.
    last: Option<Vec<u8>>,
    /// The number of pages read, including overflow pages. The pages of a tree do not overlap, so there can be no more
    /// than in the file. This bounds the work even if the pages are damaged.
    visited: u64,
}

#[derive(Debug)]
struct PageCursor {
    number: u64,
    bytes: Vec<u8>,
    is_leaf: bool,
    count: usize,
    next: usize,
}

/// An element of a page.
enum PageElement {
    Child(u64),
    Row { key: Range<usize>, value: Range<usize>, is_bucket: bool },
}

impl<'a, S: ReadAt> Rows<'a, S> {
    pub(crate) fn new(reader: &'a Reader<S>, page: RootPage) -> Result<Self, BoltError> {
        let mut rows = Self { reader, levels: Vec::new(), last: None, visited: 0 };
        match page {
            RootPage::Number(number) => rows.enter_page(number)?,
            RootPage::Inline(bytes) => rows.push_page(0, bytes)?,
        }
        Ok(rows)
    }

    /// The next row; `None` after the last.
    pub fn next_row(&mut self) -> Result<Option<Row<'_>>, BoltError> {
        loop {
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            if level.next == level.count {
                self.levels.pop();
                continue;
            }
            let at = level.next;
            level.next += 1;
            match level
                .element(at)
                .ok_or(page_error(level.number, "an element points outside of the page"))?
            {
                PageElement::Child(child) => self.enter_page(child)?,
                PageElement::Row { key, value, is_bucket } => {
                    let number = level.number;
                    self.check_key_order(number, &key)?;
                    let bytes = self.levels.last().map_or_default(|level| level.bytes.as_slice());
                    let (key, value) = bytes.get(key).zip(bytes.get(value)).unwrap_or_default();
                    return Ok(Some(Row { key, value, is_bucket }));
                }
            }
        }
    }

    /// The offset in the file at which the value of the last returned row begins, for [`Reader::read_at`]. `None` in a
    /// bucket that has no pages of its own.
    pub fn value_offset(&self) -> Option<u64> {
        let level = self.levels.last().filter(|level| level.number != 0)?;
        let PageElement::Row { value, .. } = level.element(level.next.checked_sub(1)?)? else { return None };
        Some(level.number * self.reader.meta.page_bytes + value.start as u64)
    }

    fn check_key_order(&mut self, number: u64, key: &Range<usize>) -> Result<(), BoltError> {
        let bytes = self.levels.last().map_or_default(|level| level.bytes.as_slice());
        let key = bytes.get(key.clone()).unwrap_or_default();
        if self.last.as_deref().is_some_and(|last| key <= last) {
            return Err(page_error(number, "its keys are out of order"));
        }
        let last = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);
        Ok(())
    }

    fn enter_page(&mut self, number: u64) -> Result<(), BoltError> {
        let meta = &self.reader.meta;
        if self.levels.len() >= DEPTH_MAX {
            return Err(page_error(number, "it is part of a cycle"));
        }
        if number < 2 || number >= meta.pages {
            return Err(page_error(number, "its number is out of range"));
        }
        let offset = number * meta.page_bytes;
        let mut bytes = vec![0; meta.page_bytes as usize];
        self.reader.source.read_at(offset, &mut bytes)?;
        let header = bytes.get(..HEADER_BYTES).unwrap_or_default();
        let overflow = header.last_chunk::<4>().map_or(0, |overflow| u32::from_le_bytes(*overflow));
        let pages = u64::from(overflow) + 1;
        let length = pages * meta.page_bytes;
        if pages > meta.pages - number || length > PAGE_BYTES_MAX {
            return Err(page_error(number, "its length is invalid"));
        }
        self.visited += pages;
        if self.visited > meta.pages {
            return Err(page_error(number, "it is part of a cycle"));
        }
        bytes.resize(length as usize, 0);
        let overflow = bytes.get_mut(meta.page_bytes as usize..).unwrap_or_default();
        self.reader.source.read_at(offset + meta.page_bytes, overflow)?;
        self.push_page(number, bytes)
    }

    /// Checks the header of a page and enters it. An inline page has the number 0.
    fn push_page(&mut self, number: u64, bytes: Vec<u8>) -> Result<(), BoltError> {
        let mut header = bytes.as_slice();
        let read =
            (take_u64(&mut header), take_u16(&mut header), take_u16(&mut header), take_u32(&mut header));
        let (Some(stored_number), Some(flags), Some(count), Some(_)) = read else {
            return Err(page_error(number, "it is truncated"));
        };
        if stored_number != number {
            return Err(page_error(number, "its header has a different page number"));
        }
        let is_leaf = match flags {
            LEAF => true,
            BRANCH => false,
            _ => return Err(page_error(number, "it is neither a branch nor a leaf page")),
        };
        if !is_leaf && count == 0 {
            return Err(page_error(number, "it is a branch page without children"));
        }
        self.levels.push(PageCursor { number, bytes, is_leaf, count: usize::from(count), next: 0 });
        Ok(())
    }
}

impl PageCursor {
    fn element(&self, at: usize) -> Option<PageElement> {
        let begin = HEADER_BYTES + at * ELEMENT_BYTES;
        let mut element = self.bytes.get(begin..begin + ELEMENT_BYTES)?;
        if !self.is_leaf {
            let (_position, _length) = (take_u32(&mut element)?, take_u32(&mut element)?);
            return Some(PageElement::Child(take_u64(&mut element)?));
        }
        let flags = take_u32(&mut element)?;
        let [position, key, value] =
            [take_u32(&mut element)?, take_u32(&mut element)?, take_u32(&mut element)?]
                .map(|number| number as usize);
        let key_begin = begin.checked_add(position)?;
        let key_end = key_begin.checked_add(key)?;
        let value_end = key_end.checked_add(value)?;
        (value_end <= self.bytes.len()).then_some(PageElement::Row {
            key: key_begin..key_end,
            value: key_end..value_end,
            is_bucket: flags & IS_BUCKET != 0,
        })
    }
}
