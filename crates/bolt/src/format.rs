//! Constants of the file format, and the encoding of meta pages. All numbers are read and written as little-endian;
//! bbolt uses the byte order of the machine, which is little-endian wherever etcd runs.

use crate::fnv::fnv1a;

/// The maximum size of a page with its overflow pages, in bytes. By default, etcd accepts no value above 1.5 MiB.
pub const PAGE_BYTES_MAX: u64 = 1 << 30;
/// The maximum number of levels in a tree. Branch pages have at least two children, with etcd's keys more than a
/// hundred.
pub const DEPTH_MAX: usize = 64;

/// The page size that this crate writes, in bytes.
pub(crate) const PAGE_BYTES: u64 = 4096;
pub(crate) const HEADER_BYTES: usize = 16;
pub(crate) const ELEMENT_BYTES: usize = 16;

pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
pub(crate) const META: u16 = 0x04;
pub(crate) const FREELIST: u16 = 0x10;

/// The flag of a row that is a bucket.
pub(crate) const IS_BUCKET: u32 = 1;
/// The header of a bucket: root page and sequence number, followed by the page itself if it is stored inline.
pub(crate) const BUCKET_BYTES: usize = 16;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
/// The content of a meta page after the page header, with and without the checksum.
pub(crate) const META_BYTES: usize = 64;
const SUMMED_BYTES: usize = 56;
/// The page sizes that a system may use, in bytes.
const PAGE_SIZES: std::ops::RangeInclusive<u64> = 1024..=65_536;

/// The content of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MetaPage {
    pub(crate) page_bytes: u64,
    /// The root page of the tree of buckets.
    pub(crate) root: u64,
    pub(crate) freelist: u64,
    /// The number of pages in the file. All page numbers are lower.
    pub(crate) pages: u64,
    /// The transaction that wrote it.
    pub(crate) transaction: u64,
}

impl MetaPage {
    /// Appends the meta page to `into`, after the page header.
    pub(crate) fn encode(&self, into: &mut Vec<u8>) {
        let begin = into.len();
        for number in [MAGIC, VERSION, self.page_bytes as u32, 0] {
            into.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.root, 0, self.freelist, self.pages, self.transaction] {
            into.extend_from_slice(&number.to_le_bytes());
        }
        let sum = fnv1a(into.get(begin..).unwrap_or_default());
        into.extend_from_slice(&sum.to_le_bytes());
    }

    /// Returns `None` if this is not a valid meta page or the checksum does not match.
    pub(crate) fn decode(bytes: &[u8; META_BYTES]) -> Option<Self> {
        let (body, sum) = bytes.split_last_chunk::<8>()?;
        debug_assert_eq!(body.len(), SUMMED_BYTES, "the checksum follows all other fields");
        let mut rest = body;
        let [magic, version, page_bytes, _] = [0; 4].map(|_: u32| take_u32(&mut rest).unwrap_or_default());
        let [root, _, freelist, pages, transaction] =
            [0; 5].map(|_: u64| take_u64(&mut rest).unwrap_or_default());
        let page_bytes = u64::from(page_bytes);
        let is_sound = magic == MAGIC
            && version == VERSION
            && fnv1a(body) == u64::from_le_bytes(*sum)
            && page_bytes.is_power_of_two()
            && PAGE_SIZES.contains(&page_bytes);
        is_sound.then_some(Self { page_bytes, root, freelist, pages, transaction })
    }
}

/// The possible positions of the second meta page, if the page size is unknown.
pub(crate) fn candidate_page_sizes() -> impl Iterator<Item = u64> {
    std::iter::successors(Some(*PAGE_SIZES.start()), |size| Some(size * 2))
        .take_while(|size| PAGE_SIZES.contains(size))
}

/// Whether the magic number of bbolt is present, even if the rest is damaged.
pub(crate) fn has_magic(meta: &[u8; META_BYTES]) -> bool {
    meta.starts_with(&MAGIC.to_le_bytes())
}

pub(crate) fn take_u16(from: &mut &[u8]) -> Option<u16> {
    let (number, rest) = from.split_first_chunk()?;
    *from = rest;
    Some(u16::from_le_bytes(*number))
}

pub(crate) fn take_u32(from: &mut &[u8]) -> Option<u32> {
    let (number, rest) = from.split_first_chunk()?;
    *from = rest;
    Some(u32::from_le_bytes(*number))
}

pub(crate) fn take_u64(from: &mut &[u8]) -> Option<u64> {
    let (number, rest) = from.split_first_chunk()?;
    *from = rest;
    Some(u64::from_le_bytes(*number))
}
