//! A leaf of the index: a few dozen entries in a single buffer.
//!
//! An entry consists of the key length, the key, main and sub revision of the last change, the distance between that
//! and the create revision, the version, and the lease. Numbers are stored with seven bits per byte. So a new key with
//! a short name needs about twenty bytes, without an allocation of its own.

use integer_encoding::VarInt as _;

use crate::row::{ChangePosition, KeyMeta};

/// A leaf with more entries than this is split.
pub(super) const ENTRIES_MAX: usize = 64;
/// A leaf with more bytes than this is split too, if it has enough entries for two leaves.
const BYTES_MAX: usize = 8 << 10;
/// A leaf with fewer entries than this is merged with a neighbour if possible.
const ENTRIES_MIN: usize = 16;
/// The maximum encoded length of a number.
const VARINT_BYTES_MAX: usize = 10;
/// The maximum encoded length of the numbers of an entry.
const META_BYTES_MAX: usize = 5 * VARINT_BYTES_MAX;

/// Entries in key order.
#[derive(Default)]
pub(super) struct Leaf {
    /// The start of each entry in `bytes`.
    starts: Vec<u32>,
    bytes: Vec<u8>,
}

impl Leaf {
    pub(super) fn len(&self) -> usize {
        self.starts.len()
    }

    /// The allocated bytes, used or not.
    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        self.starts.capacity() * size_of::<u32>() + self.bytes.capacity()
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.len() > ENTRIES_MAX || (self.bytes.len() > BYTES_MAX && self.len() >= ENTRIES_MIN)
    }

    pub(super) fn is_underfull(&self) -> bool {
        self.len() < ENTRIES_MIN
    }

    /// Whether both leaves fit into one, with some space to grow.
    pub(super) fn can_merge(&self, right: &Self) -> bool {
        self.len() + right.len() <= ENTRIES_MAX * 3 / 4 && self.bytes.len() + right.bytes.len() <= BYTES_MAX
    }

    /// The position of `key`, or the position at which it would be inserted.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle).cmp(key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Like [`Leaf::find`], for a key that is probably greater than all existing ones.
    pub(super) fn find_from_end(&self, key: &[u8]) -> Result<usize, usize> {
        match self.len().checked_sub(1) {
            Some(last) if self.key(last) < key => Err(self.len()),
            _ => self.find(key),
        }
    }

    /// The position of the first entry at or after `key`.
    pub(super) fn lower_bound(&self, key: &[u8]) -> usize {
        self.find(key).unwrap_or_else(|at| at)
    }

    pub(super) fn key(&self, at: usize) -> &[u8] {
        split_entry_key(self.tail_bytes(at)).0
    }

    pub(super) fn entry(&self, at: usize) -> (&[u8], KeyMeta) {
        let (key, mut rest) = split_entry_key(self.tail_bytes(at));
        (key, take_meta(&mut rest))
    }

    /// Inserts an entry at the position returned by `find`.
    pub(super) fn insert(&mut self, at: usize, key: &[u8], meta: &KeyMeta) {
        let start = self.entry_offset(at);
        if self.starts.len() == self.starts.capacity() {
            self.starts.reserve_exact(8);
        }
        self.starts.insert(at, start as u32);
        self.splice_entry(at, start, start, key, meta);
    }

    /// Replaces the entry with the same key.
    pub(super) fn replace(&mut self, at: usize, key: &[u8], meta: &KeyMeta) {
        self.splice_entry(at, self.entry_offset(at), self.entry_offset(at + 1), key, meta);
    }

    pub(super) fn remove(&mut self, at: usize) {
        let (start, end) = (self.entry_offset(at), self.entry_offset(at + 1));
        self.bytes.drain(start..end);
        if self.bytes.len() < self.bytes.capacity() / 2 {
            self.bytes.shrink_to_fit();
        }
        self.starts.remove(at);
        self.shift_offsets(at, start, end, 0);
    }

    /// Splits off all entries from `at` on.
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let cut = self.entry_offset(at);
        let bytes = self.bytes.split_off(cut);
        let mut starts = self.starts.split_off(at);
        for start in &mut starts {
            *start -= cut as u32;
        }
        // An allocator may keep a block that shrinks by half or less.
        self.bytes = self.bytes.as_slice().to_vec();
        Self { starts, bytes }
    }

    /// Appends all entries of the right neighbour.
    pub(super) fn append(&mut self, right: &Self) {
        let base = self.bytes.len() as u32;
        self.bytes.reserve_exact(right.bytes.len());
        self.bytes.extend_from_slice(&right.bytes);
        self.starts.extend(right.starts.iter().map(|start| start + base));
    }

    /// Replaces the bytes from `start` to `end` with an entry, and moves the following bytes.
    fn splice_entry(&mut self, at: usize, start: usize, end: usize, key: &[u8], meta: &KeyMeta) {
        let (mut length, mut numbers) = ([0; VARINT_BYTES_MAX], [0; META_BYTES_MAX]);
        let (length, numbers) = (put_length(key, &mut length), put_meta(meta, &mut numbers));
        let new = length.len() + key.len() + numbers.len();
        let grown = self.bytes.len() - (end - start) + new;
        if grown > self.bytes.capacity() {
            // Grow by an eighth instead of doubling, because a million keys are stored in these vectors.
            self.bytes.reserve_exact(grown - self.bytes.len() + grown / 8 + 16);
        }
        let length_before = self.bytes.len();
        self.bytes.resize(length_before.max(grown), 0);
        self.bytes.copy_within(end..length_before, start + new);
        self.bytes.truncate(grown);
        let mut into = start;
        for part in [length, key, numbers] {
            self.bytes[into..into + part.len()].copy_from_slice(part);
            into += part.len();
        }
        self.shift_offsets(at + 1, start, end, new);
    }

    /// Adjusts the starts of the entries from `at` on, after `end - start` bytes were replaced by `new` bytes.
    fn shift_offsets(&mut self, at: usize, start: usize, end: usize, new: usize) {
        let (old, new) = ((end - start) as u32, new as u32);
        if old != new {
            for start in self.starts.iter_mut().skip(at) {
                *start = start.wrapping_sub(old).wrapping_add(new);
            }
        }
    }

    fn entry_offset(&self, at: usize) -> usize {
        self.starts.get(at).map_or(self.bytes.len(), |start| *start as usize)
    }

    fn tail_bytes(&self, at: usize) -> &[u8] {
        self.bytes.get(self.entry_offset(at)..).unwrap_or_default()
    }
}

/// Appends an entry in the encoding of a leaf.
pub(crate) fn put_entry(key: &[u8], meta: &KeyMeta, into: &mut Vec<u8>) {
    let (mut length, mut numbers) = ([0; VARINT_BYTES_MAX], [0; META_BYTES_MAX]);
    for part in [put_length(key, &mut length), key, put_meta(meta, &mut numbers)] {
        into.extend_from_slice(part);
    }
}

/// Removes the first of several encoded entries. Returns `None` if there is no complete key.
pub(crate) fn take_entry<'r>(run: &mut &'r [u8]) -> Option<(&'r [u8], KeyMeta)> {
    let length = usize::try_from(take_varint(run)).ok()?;
    let (key, rest) = run.split_at_checked(length)?;
    *run = rest;
    Some((key, take_meta(run)))
}

fn put_length<'r>(key: &[u8], buffer: &'r mut [u8; VARINT_BYTES_MAX]) -> &'r [u8] {
    let used = (key.len() as u64).encode_var(buffer);
    &buffer[..used]
}

fn put_meta<'r>(meta: &KeyMeta, buffer: &'r mut [u8; META_BYTES_MAX]) -> &'r [u8] {
    let fields = [
        meta.modified.main,
        u64::from(meta.modified.sub),
        meta.modified.main.wrapping_sub(meta.create),
        meta.version,
        meta.lease as u64,
    ];
    let used = fields.into_iter().fold(0, |used, field| used + field.encode_var(&mut buffer[used..]));
    &buffer[..used]
}

fn take_meta(from: &mut &[u8]) -> KeyMeta {
    let main = take_varint(from);
    let sub = take_varint(from) as u32;
    let create = main.wrapping_sub(take_varint(from));
    let version = take_varint(from);
    let lease = take_varint(from) as i64;
    KeyMeta { modified: ChangePosition::new(main, sub), create, version, lease }
}

fn split_entry_key(mut raw: &[u8]) -> (&[u8], &[u8]) {
    let length = take_varint(&mut raw) as usize;
    debug_assert!(length <= raw.len(), "an entry is longer than its leaf");
    raw.split_at(length.min(raw.len()))
}

/// Every lookup runs this many times. The checks of `VarInt::decode_var` make the search in a leaf a fifth slower, or more.
fn take_varint(from: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    while let Some((byte, rest)) = from.split_first() {
        *from = rest;
        number |= u64::from(byte & 0x7f) << shift;
        shift += 7;
        if byte & 0x80 == 0 || shift > 63 {
            break;
        }
    }
    number
}
