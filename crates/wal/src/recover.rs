//! Recovery at start: reads and verifies the WAL, cuts off a torn tail, and rejects damage.
//!
//! How a torn tail is distinguished from damage: every record says how much of its segment was synced when it was
//! written. The first bad record is the end of the WAL, unless a later valid record says that the bad one was already
//! synced: then it was complete once, and has been damaged. All segments except the last must be complete, since the
//! start record of the next one contains their end and their checksum.
//!
//! INVARIANT: before recovery returns, it rewrites and syncs everything that it accepted, and zeroes everything after
//! that. Rewriting is necessary because after a failed sync, the kernel may consider pages clean that never reached the
//! disk. Zeroing is necessary because a record of the lost tail must not fit into the chain again later.
//!
//! INVARIANT: for the same reason, a segment that an earlier run has prepared is kept only if nothing in it looks like the head of
//! a record with its id. Records from an earlier use of the file have other ids, and so other checksums.

use crate::disk::{Disk, DiskContext, File};
use crate::error::OpenError;
use crate::identity::{Identity, META, META_NEW};
use crate::index::{EntryIndex, Position, Segment};
use crate::log::{Config, WalEnd};
use crate::preallocate::{READY_SEGMENTS, SEGMENT_NEW, is_spare_segment_name, segment_id, segment_name};
use crate::record::{
    ALIGN, CrcSeed, EntryId, HEAD_BYTES, HardState, Kind, Payload, Record, START_BYTES, SegmentStart,
    encode_segment_start, fill_record_headers, find_segment_id, has_segment_id, parse, put_record,
    unverified_record_size,
};
use crate::segment_reader::BufferedSegmentReader;
use crate::synced_record_search::{has_synced_record, looks_like_synced_record};

/// The first segment of a WAL is small, so that a new member starts quickly. The thread creates the large ones.
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;
/// An index that no real WAL reaches. Sums of valid indexes cannot overflow.
const INDEX_MAX: u64 = u64::MAX / 2;
/// The part to be zeroed is checked in blocks of this size, one page.
const PAGE_BYTES: usize = 4096;
static ZERO_PAGE: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// The recovered state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredState {
    /// The owner of the WAL. The caller compares it with its own identity.
    pub identity: Identity,
    /// Whether the WAL was newly created.
    pub created: bool,
    /// The last hard state.
    pub hard_state: HardState,
    /// The first entry that can be read. It may have been released earlier, since only whole segments are removed.
    pub first_index: u64,
    /// The index of the last entry, or the one before the first if the WAL is empty.
    pub last_index: u64,
    /// The term of the entry before the first one.
    pub base_term: u64,
    /// The torn tail that was cut off, if its first bytes were recognizable.
    pub cut: Option<TornTail>,
}

/// A tail that was never acknowledged and has been cut off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The file in the WAL's directory.
    pub file: String,
    /// The new end of the WAL.
    pub offset: u64,
}

/// The recovered WAL, ready for appending.
pub(crate) struct RecoveredWal {
    pub(crate) recovered: RecoveredState,
    pub(crate) seed: CrcSeed,
    pub(crate) index: EntryIndex,
    pub(crate) segment: Segment,
    pub(crate) tail: u32,
    pub(crate) chain: u32,
    /// The segments after the current one that an earlier run has prepared, in order.
    pub(crate) prepared: Vec<Segment>,
    /// Old segment files that an earlier run has kept for reuse.
    pub(crate) spares: Vec<String>,
}

/// Opens the WAL, or creates it.
pub(crate) fn recover(disk: &dyn Disk, config: &Config) -> Result<RecoveredWal, OpenError> {
    let mut names = disk.list().context("list", "the files")?;
    let created = !names.iter().any(|name| name == META);
    if created {
        create_empty_wal(disk, config, &names)?;
        names = disk.list().context("list", "the files")?;
    }
    let identity = Identity::read(disk)?;
    let mut ids: Vec<u32> = names.iter().filter_map(|name| segment_id(name)).collect();
    ids.sort_unstable();
    let mut scan = SegmentScan::new(disk, CrcSeed::new(&identity));
    let (used, blank) = scan.find_used_segments(&ids)?;
    let current = scan.replay_all_segments(used)?;
    let prepared = reusable_segments(disk, config.clamped_segment_bytes(), current.segment.id, blank);
    let unused = ids.iter().skip(used.len() + prepared.len()).copied();
    for name in unused.map(segment_name).chain([SEGMENT_NEW, META_NEW].map(str::to_owned)) {
        if names.contains(&name) {
            disk.remove(&name).context("remove", &name)?;
        }
    }
    disk.sync_dir().context("sync", "the directory")?;
    let spares = names.into_iter().filter(|name| is_spare_segment_name(name)).collect();
    Ok(RecoveredWal { prepared, spares, ..scan.finish(current, identity, created) })
}

/// Those of the `blank` segments that follow the segment `current` without a gap, and are as good as new ones. On a full disk,
/// the database needs their space more than the WAL does.
fn reusable_segments(disk: &dyn Disk, segment_bytes: u64, current: u32, blank: Vec<Segment>) -> Vec<Segment> {
    let is_reusable = |(distance, segment): &(u32, Segment)| {
        current.checked_add(*distance) == Some(segment.id)
            && segment.bytes == segment_bytes
            && !segment.file.is_copied_on_write()
            && !segment.file.has_holes()
            && disk.free_bytes().is_none_or(|free| free >= segment_bytes)
    };
    (1..).zip(blank).take(READY_SEGMENTS).take_while(is_reusable).map(|(_, segment)| segment).collect()
}

/// Removes one file that has no entries, if there is any. The WAL must not be open. It prefers a prepared segment, which
/// opening the WAL on a full disk would remove anyway.
pub fn remove_unused_segment(disk: &dyn Disk) -> Result<(), OpenError> {
    let names = disk.list().context("list", "the files")?;
    if !names.iter().any(|name| name == META) {
        return Ok(());
    }
    let mut ids: Vec<u32> = names.iter().filter_map(|name| segment_id(name)).collect();
    ids.sort_unstable();
    let (used, _) = SegmentScan::new(disk, CrcSeed::new(&Identity::read(disk)?)).find_used_segments(&ids)?;
    let prepared = ids.iter().skip(used.len()).next_back().copied().map(segment_name);
    if let Some(name) =
        prepared.or_else(|| names.into_iter().find(|name| name == SEGMENT_NEW || is_spare_segment_name(name)))
    {
        disk.remove(&name).context("remove", &name)?;
    }
    Ok(disk.sync_dir().context("sync", "the directory")?)
}

/// Creates the first segment, and then the identity, whose existence implies that the segment exists.
fn create_empty_wal(disk: &dyn Disk, config: &Config, names: &[String]) -> Result<(), OpenError> {
    // An interrupted creation leaves `meta.new` behind: its directory entry is durable before that of the segment.
    // Segments without it belong to a WAL whose identity was lost.
    if names.iter().any(|name| segment_id(name).is_some()) && !names.iter().any(|name| name == META_NEW) {
        return Err(OpenError::NoIdentity);
    }
    let meta = disk.create(META_NEW).context("create", META_NEW)?;
    meta.pwrite(0, &config.identity.encode()).context("write", META_NEW)?;
    meta.fdatasync().context("sync", META_NEW)?;
    let segment = disk.create(SEGMENT_NEW).context("create", SEGMENT_NEW)?;
    let bytes = config.segment_bytes.min(FIRST_SEGMENT_BYTES);
    segment.announce_len(bytes).and_then(|()| segment.zero_fill(0, bytes)).context("fill", SEGMENT_NEW)?;
    let seed = CrcSeed::new(&config.identity);
    let mut start = Vec::new();
    let nothing = SegmentStart {
        previous_end: 0,
        previous_chain: 0,
        hard: HardState::default(),
        last: EntryId::default(),
    };
    put_record(&mut start, Kind::SegmentStart, &[&encode_segment_start(&nothing)]);
    fill_record_headers(&mut start, seed, 1, 0, seed.for_segment(1));
    segment.pwrite(0, &start).context("write", SEGMENT_NEW)?;
    segment.fdatasync().context("sync", SEGMENT_NEW)?;
    disk.sync_dir().context("sync", "the directory")?;
    let first = segment_name(1);
    disk.rename(SEGMENT_NEW, &first).context("rename", SEGMENT_NEW)?;
    disk.sync_dir().context("sync", "the directory")?;
    disk.rename(META_NEW, META).context("rename", META_NEW)?;
    disk.sync_dir().context("sync", "the directory")?;
    Ok(())
}

/// The state of reading the segments.
pub(crate) struct SegmentScan<'a> {
    disk: &'a dyn Disk,
    seed: CrcSeed,
    index: EntryIndex,
    hard: HardState,
    is_first_segment: bool,
    cut: Option<TornTail>,
}

/// The segment to which the WAL continues to write.
struct TailSegment {
    segment: Segment,
    tail: u32,
    chain: u32,
}

/// The valid part of a segment.
struct ValidSegmentPrefix {
    tail: usize,
    chain: u32,
    /// The synced length that the last valid record reports.
    synced: u32,
}

impl<'a> SegmentScan<'a> {
    pub(crate) fn new(disk: &'a dyn Disk, seed: CrcSeed) -> Self {
        Self {
            disk,
            seed,
            index: EntryIndex::default(),
            hard: HardState::default(),
            is_first_segment: true,
            cut: None,
        }
    }

    /// What a start would recover or report, and the positions of all readable entries in either case.
    pub(crate) fn inspect(
        mut self,
        identity: Identity,
        ids: &[u32],
    ) -> (EntryIndex, Result<(RecoveredState, WalEnd), OpenError>) {
        match self.find_used_segments(ids).and_then(|(used, _)| self.replay_all_segments(used)) {
            Ok(current) => {
                let found = self.finish(current, identity, false);
                (found.index, Ok((found.recovered, WalEnd::new(found.segment.id, found.tail))))
            }
            Err(error) => (self.index, Err(error)),
        }
    }

    /// The segments in use, which are those up to the last one with a valid start record. Also returns the later ones that are
    /// blank: nothing has been written under their ids.
    fn find_used_segments<'i>(&self, ids: &'i [u32]) -> Result<(&'i [u32], Vec<Segment>), OpenError> {
        let (mut used_count, mut blank) = (ids.len(), Vec::new());
        while let Some(id) = used_count.checked_sub(1).and_then(|at| ids.get(at)) {
            let segment = self.open_segment(*id)?;
            let mut window = BufferedSegmentReader::new(&segment);
            let first = window.read_at(0, START_BYTES).context("read", &segment_name(*id))?;
            if parse(first, self.seed, *id).is_some() {
                break;
            }
            if !self.reject_damage_in_synced_data(*id, &mut window, 0)? {
                blank.insert(0, segment);
            }
            used_count -= 1;
        }
        if used_count == 0 {
            return Err(damaged_error(
                ids.first().copied().unwrap_or(1),
                0,
                "no segment has a valid start record",
            ));
        }
        Ok((&ids[..used_count], blank))
    }

    /// Reads the segments in use, and repairs and returns the last one.
    fn replay_all_segments(&mut self, used: &[u32]) -> Result<TailSegment, OpenError> {
        let mut last: Option<(Segment, ValidSegmentPrefix)> = None;
        for id in used {
            let segment = self.open_segment(*id)?;
            let mut window = BufferedSegmentReader::new(&segment);
            if let Some((previous, extent)) = &last {
                self.check_continuity(previous.id, extent, *id, &mut window)?;
            }
            let extent = self.replay_segment(*id, &mut window)?;
            self.index.add_segment(segment.clone());
            last = Some((segment, extent));
        }
        match last {
            Some((segment, extent)) => self.repair_tail_segment(segment, &extent),
            None => Err(damaged_error(1, 0, "no segment has a valid start record")),
        }
    }

    /// Checks that the previous segment ends where, and with the checksum that, this one's start record says.
    fn check_continuity(
        &self,
        previous: u32,
        extent: &ValidSegmentPrefix,
        id: u32,
        window: &mut BufferedSegmentReader<'_>,
    ) -> Result<(), OpenError> {
        if previous.checked_add(1) != Some(id) {
            return Err(damaged_error(previous.saturating_add(1), 0, "the segment is missing"));
        }
        let first = window.read_at(0, START_BYTES).context("read", &segment_name(id))?;
        let start = parse(first, self.seed, id).and_then(|record| record.decode());
        let Some(Payload::SegmentStart(start)) = start else {
            return Err(damaged_error(id, 0, "no start record"));
        };
        if (start.previous_end as usize, start.previous_chain) != (extent.tail, extent.chain) {
            return Err(damaged_error(
                previous,
                extent.tail as u64,
                "a bad record before the end of the segment",
            ));
        }
        Ok(())
    }

    /// Applies all records of the chain.
    fn replay_segment(
        &mut self,
        id: u32,
        window: &mut BufferedSegmentReader<'_>,
    ) -> Result<ValidSegmentPrefix, OpenError> {
        let name = segment_name(id);
        let mut extent = ValidSegmentPrefix { tail: 0, chain: self.seed.for_segment(id), synced: 0 };
        while let Some(total) =
            unverified_record_size(window.read_at(extent.tail, HEAD_BYTES).context("read", &name)?)
        {
            let bytes = window.read_at(extent.tail, total).context("read", &name)?;
            let Some(record) = parse(bytes, self.seed, id) else { break };
            if record.previous != extent.chain || record.synced as usize > extent.tail {
                break;
            }
            self.apply_record(id, extent.tail, &record)?;
            extent.tail += record.total;
            extent.chain = record.chain;
            extent.synced = record.synced;
        }
        Ok(extent)
    }

    fn apply_record(&mut self, id: u32, offset: usize, record: &Record<'_>) -> Result<(), OpenError> {
        let refuse = |why| Err(damaged_error(id, offset as u64, why));
        let last = self.index.last_entry_id();
        match record.decode() {
            None => return refuse("a record of unknown kind or layout"),
            Some(Payload::SegmentStart(SegmentStart { last: entry_id, .. }) | Payload::Reset(entry_id))
                if entry_id.index > INDEX_MAX =>
            {
                return refuse("an index above the valid maximum");
            }
            Some(Payload::SegmentStart(start)) => {
                if offset != 0 {
                    return refuse("a start record inside a segment");
                }
                if self.is_first_segment {
                    self.index.reset(start.last);
                    self.hard = start.hard;
                    self.is_first_segment = false;
                } else if start.last != last || start.hard != self.hard {
                    return refuse("a start record that contradicts the previous segment");
                }
            }
            Some(Payload::Entry(entry)) => {
                if last.index.checked_add(1) != Some(entry.index) || entry.term < last.term {
                    return refuse("an entry out of order");
                }
                self.index.push(entry.term, Position::new(id, offset as u32));
            }
            Some(Payload::Hard(hard)) => self.hard = hard,
            Some(Payload::Cut(entry_id)) if entry_id.index > last.index => {
                return refuse("a cut beyond the end");
            }
            // The replaced entries may have been in segments that were released since.
            Some(Payload::Cut(entry_id)) if entry_id.index < self.index.base_entry_id().index => {
                self.index.reset(entry_id);
            }
            Some(Payload::Cut(entry_id)) if self.index.term(entry_id.index) != Some(entry_id.term) => {
                return refuse("a cut with the wrong term");
            }
            Some(Payload::Cut(entry_id)) => self.index.truncate(entry_id.index),
            Some(Payload::Reset(entry_id)) => self.index.reset(entry_id),
        }
        Ok(())
    }

    /// Decides whether the end of the last segment is damaged or torn, and prepares the segment for appending.
    fn repair_tail_segment(
        &mut self,
        segment: Segment,
        extent: &ValidSegmentPrefix,
    ) -> Result<TailSegment, OpenError> {
        let name = segment_name(segment.id);
        let mut window = BufferedSegmentReader::new(&segment);
        self.reject_damage_in_synced_data(segment.id, &mut window, extent.tail)?;
        if has_segment_id(window.read_at(extent.tail, HEAD_BYTES).context("read", &name)?, segment.id) {
            self.cut = Some(TornTail { file: name.clone(), offset: extent.tail as u64 });
        }
        let again = extent.tail.saturating_sub(extent.synced as usize);
        if again > 0 {
            let bytes = window.read_at(extent.synced as usize, again).context("read", &name)?;
            let bytes = bytes.get(..again).unwrap_or(bytes);
            segment.file.pwrite(u64::from(extent.synced), bytes).context("write", &name)?;
        }
        zero_tail(segment.file.as_ref(), extent.tail, &mut window).context("write", &name)?;
        segment.file.fdatasync().context("sync", &name)?;
        Ok(TailSegment { segment, tail: extent.tail as u32, chain: extent.chain })
    }

    /// Searches after `tail` for a record that was written after the data at `tail` had been synced. Returns whether
    /// anything there looks like the head of a record of this segment.
    fn reject_damage_in_synced_data(
        &self,
        id: u32,
        window: &mut BufferedSegmentReader<'_>,
        tail: usize,
    ) -> Result<bool, OpenError> {
        let name = segment_name(id);
        let end = window.len();
        let (mut at, mut has_head) = (tail.next_multiple_of(ALIGN), false);
        while at < end {
            // Most of a segment is zeros, or records of its earlier use. The last heads of a chunk reach into the next one.
            let chunk = window.read_at(at, HEAD_BYTES).context("read", &name)?;
            let whole_heads = chunk.len().saturating_sub(HEAD_BYTES) / ALIGN * ALIGN;
            at += find_segment_id(chunk, id).map_or(whole_heads, |found| found.min(whole_heads));
            let head = window.read_at(at, HEAD_BYTES).context("read", &name)?;
            has_head |= has_segment_id(head, id);
            if !looks_like_synced_record(head, (at, end - at), tail, id) {
                at += ALIGN;
                continue;
            }
            // This is rare, so reading everything after `tail` to decide it is acceptable.
            let behind = window.read_at(tail, end - tail).context("read", &name)?;
            if has_synced_record(behind, tail, self.seed, id) {
                return Err(damaged_error(id, tail as u64, "a bad record before data that was synced later"));
            }
            return Ok(true);
        }
        Ok(has_head)
    }

    fn open_segment(&self, id: u32) -> Result<Segment, OpenError> {
        let name = segment_name(id);
        let file = self.disk.open(&name).context("open", &name)?;
        let length = file.len().context("read", &name)?;
        if length > u64::from(u32::MAX) {
            return Err(damaged_error(id, u64::from(u32::MAX), "the segment exceeds the maximum size"));
        }
        Ok(Segment { id, file, bytes: length })
    }

    fn finish(self, current: TailSegment, identity: Identity, created: bool) -> RecoveredWal {
        let recovered = RecoveredState {
            identity,
            created,
            hard_state: self.hard,
            first_index: self.index.first_index(),
            last_index: self.index.last_entry_id().index,
            base_term: self.index.base_entry_id().term,
            cut: self.cut,
        };
        let TailSegment { segment, tail, chain } = current;
        let (prepared, spares) = (Vec::new(), Vec::new());
        RecoveredWal { recovered, seed: self.seed, index: self.index, segment, tail, chain, prepared, spares }
    }
}

/// Zeroes everything from `tail` on, page by page, skipping pages that are already zero.
fn zero_tail(file: &dyn File, tail: usize, window: &mut BufferedSegmentReader<'_>) -> std::io::Result<()> {
    let (mut at, end) = (tail, window.len());
    while at < end {
        let page = (at + 1).next_multiple_of(PAGE_BYTES).min(end) - at;
        if !window.read_at(at, page)?.starts_with(&ZERO_PAGE[..page]) {
            file.zero_fill(at as u64, (at + page) as u64)?;
        }
        at += page;
    }
    Ok(())
}

fn damaged_error(id: u32, offset: u64, why: &'static str) -> OpenError {
    OpenError::Damaged { file: segment_name(id), offset, why }
}
