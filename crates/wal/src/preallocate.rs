//! Prepares new segments and recycles old ones: files are zero-filled or reused, synced, and renamed before they are
//! needed, so that an append never creates, extends or renames a file.
//!
//! The zeros only make later syncs faster, and are written slowly, to leave the disk to the WAL. So nobody waits for them:
//! if the WAL catches up, the rest of the file is only reserved.
//!
//! With `background`, a separate thread does this, which is joined on drop. Otherwise the caller's thread does it,
//! which makes every step deterministic.
//!
//! INVARIANT: at most one removal or renaming of an old segment is not durable yet, so that there is no gap between the
//! segments after a power loss.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::disk::{Disk, DiskContext, DiskError, File, ZERO_BYTES};
use crate::index::Segment;

/// Names of files that are not segments yet, or no longer.
pub(crate) const SEGMENT_NEW: &str = "segment.new";
const SEGMENT_SUFFIX: &str = ".seg";
const SPARE_SUFFIX: &str = ".spare";
/// The number of segments that the thread prepares in advance.
pub(crate) const READY_SEGMENTS: usize = 2;
/// The number of old files kept for reuse.
const SPARES_MAX: usize = 2;
/// If the disk was full, the thread tries again after this time, or earlier if the WAL needs the segment.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The file name of segment `id`.
pub(crate) fn segment_name(id: u32) -> String {
    format!("{id:08x}{SEGMENT_SUFFIX}")
}

/// The segment id in a file name.
pub(crate) fn segment_id(name: &str) -> Option<u32> {
    let id = u32::from_str_radix(name.strip_suffix(SEGMENT_SUFFIX)?, 16).ok()?;
    (segment_name(id) == name).then_some(id)
}

/// Whether a file is an old segment that is kept for reuse.
pub(crate) fn is_spare_segment_name(name: &str) -> bool {
    name.ends_with(SPARE_SUFFIX)
}

/// Creates and recycles segment files, one at a time.
pub(crate) struct SegmentAllocator {
    disk: Arc<dyn Disk>,
    segment_bytes: u64,
    next_id: u32,
    spares: VecDeque<(String, Arc<dyn File>)>,
    /// See [`crate::WalReader::preallocated_bytes`]. The WAL subtracts what it uses.
    pub(crate) preallocated: Arc<AtomicU64>,
}

impl SegmentAllocator {
    /// Starts with the id `next_id`. `leftover` are spare files of an earlier run, which are removed if they are not
    /// usable.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        segment_bytes: u64,
        next_id: u32,
        leftover: &[String],
    ) -> Result<Self, DiskError> {
        let mut spares = VecDeque::new();
        for name in leftover {
            let file = disk.open(name).context("open", name)?;
            if spares.len() < SPARES_MAX && file.len().context("read", name)? == segment_bytes {
                spares.push_back((name.clone(), file));
            } else {
                disk.remove(name).context("remove", name)?;
            }
        }
        Ok(Self { disk, segment_bytes, next_id, spares, preallocated: Arc::default() })
    }

    /// Like [`Self::allocate`], but leaves the last free space of a disk to the database, for which a failed write is fatal.
    fn preallocate(&mut self, is_awaited: &dyn Fn() -> bool) -> Result<Segment, DiskError> {
        if self.spares.is_empty() && self.lacks_space_for_segments(2) {
            return Err(ErrorKind::StorageFull.into()).context("create", SEGMENT_NEW);
        }
        self.allocate(is_awaited)
    }

    fn allocate(&mut self, is_awaited: &dyn Fn() -> bool) -> Result<Segment, DiskError> {
        let id = self.next_id;
        let name = segment_name(id);
        let file = if let Some((spare, file)) = self.spares.pop_front() {
            self.disk.rename(&spare, &name).context("rename", &spare)?;
            file
        } else {
            let file = self.create_zeroed(is_awaited).inspect_err(|_| {
                // An incomplete segment is useless and takes disk space. The next start would remove it, too.
                let _ = self.disk.remove(SEGMENT_NEW);
            })?;
            self.disk.rename(SEGMENT_NEW, &name).context("rename", SEGMENT_NEW)?;
            file
        };
        self.disk.sync_dir().context("sync the directory of", &name)?;
        // 2^32 segments of 16 MiB are more than a disk can write in its lifetime. Ids are never reused.
        self.next_id = id.checked_add(1).ok_or_else(|| ids_exhausted_error(&name))?;
        self.preallocated.fetch_add(self.segment_bytes, Ordering::Relaxed);
        Ok(Segment { id, file, bytes: self.segment_bytes })
    }

    /// Whether less than `segments` fit on the disk.
    fn lacks_space_for_segments(&self, segments: u64) -> bool {
        self.disk.free_bytes().is_some_and(|free| free < segments * self.segment_bytes)
    }

    /// See [`crate::WalReader::remove_spare_segments`].
    fn remove_spare_segments(&mut self, shared: &PreallocatorState) -> Result<(), DiskError> {
        while self.lacks_space_for_segments(SPARES_MAX as u64 + 1)
            && let Some((name, _)) = self.spares.pop_front()
        {
            self.disk.remove(&name).context("remove", &name)?;
        }
        let is_full = self.lacks_space_for_segments(1);
        let mut segments = shared.segments.lock();
        let has_two = segments.ready.len() > 1;
        let Some(last) = segments.ready.pop_back_if(|_| is_full && has_two) else { return Ok(()) };
        drop(segments);
        self.preallocated.fetch_sub(last.bytes, Ordering::Relaxed);
        // Nothing was ever written under this id, and the ids of segments have no gaps.
        self.next_id = last.id;
        let name = segment_name(last.id);
        self.disk.remove(&name).context("remove", &name)?;
        self.disk.sync_dir().context("sync the directory of", &name)
    }

    fn create_zeroed(&self, is_awaited: &dyn Fn() -> bool) -> Result<Arc<dyn File>, DiskError> {
        let file = self.disk.create(SEGMENT_NEW).context("create", SEGMENT_NEW)?;
        file.announce_len(self.segment_bytes).context("fill", SEGMENT_NEW)?;
        let mut pacer = stdx::WritePacer::default();
        // The WAL needs the other half of its space while this file and its name are synced.
        let preallocated_min = self.preallocated.load(Ordering::Relaxed) / 2;
        for start in (0..self.segment_bytes).step_by(ZERO_BYTES) {
            if is_awaited() || self.preallocated.load(Ordering::Relaxed) < preallocated_min {
                file.fallocate(start, self.segment_bytes).context("fill", SEGMENT_NEW)?;
                break;
            }
            file.zero_fill(start, self.segment_bytes.min(start + ZERO_BYTES as u64))
                .context("fill", SEGMENT_NEW)?;
            pacer.record_write(ZERO_BYTES, || file.fdatasync()).context("sync", SEGMENT_NEW)?;
        }
        file.fdatasync().context("sync", SEGMENT_NEW)?;
        Ok(file)
    }

    fn recycle_or_remove_segment(&mut self, segment: &Segment) -> Result<(), DiskError> {
        let name = segment_name(segment.id);
        // A reader that still has the file open must find its entries there.
        let unread = Arc::strong_count(&segment.file) == 1;
        let is_like_new = segment.bytes == self.segment_bytes && !segment.file.is_copied_on_write();
        if unread && is_like_new && self.spares.len() < SPARES_MAX {
            let spare = format!("{:08x}{SPARE_SUFFIX}", segment.id);
            self.disk.rename(&name, &spare).context("rename", &name)?;
            self.spares.push_back((spare, Arc::clone(&segment.file)));
        } else {
            self.disk.remove(&name).context("remove", &name)?;
        }
        self.disk.sync_dir().context("sync the directory of", &name)
    }
}

fn ids_exhausted_error(name: &str) -> DiskError {
    let source = std::io::Error::other("all segment ids are used");
    DiskError { action: "number the segment after", name: name.to_owned(), source }
}

/// The source of new segments for the WAL.
pub(crate) enum SegmentSource {
    Inline(SegmentAllocator, VecDeque<Segment>),
    Thread(Preallocator),
}

impl SegmentSource {
    /// The `prepared` segments come before those of `allocator`.
    pub(crate) fn new(
        allocator: SegmentAllocator,
        prepared: Vec<Segment>,
        background: bool,
    ) -> Result<Self, DiskError> {
        allocator
            .preallocated
            .fetch_add(prepared.iter().map(|segment| segment.bytes).sum(), Ordering::Relaxed);
        if background {
            Preallocator::start(allocator, prepared.into()).map(Self::Thread)
        } else {
            Ok(Self::Inline(allocator, prepared.into()))
        }
    }

    /// A handle for [`PreallocatorState::remove_spare_segments`]. Without a thread, nothing is prepared in advance.
    pub(crate) fn preallocator_handle(&self) -> Weak<PreallocatorState> {
        match self {
            Self::Inline(..) => Weak::new(),
            Self::Thread(preallocator) => Arc::downgrade(&preallocator.shared),
        }
    }

    /// Returns the next segment, and waits if it is not ready.
    pub(crate) fn take_segment(&mut self) -> Result<Segment, DiskError> {
        match self {
            Self::Inline(allocator, ready) => {
                ready.pop_front().map_or_else(|| allocator.allocate(&|| false), Ok)
            }
            Self::Thread(preallocator) => preallocator.take_segment(),
        }
    }

    /// Returns a segment that is no longer needed. Segments must be returned from old to new.
    pub(crate) fn retire_segment(&mut self, segment: Segment) -> Result<(), DiskError> {
        match self {
            Self::Inline(allocator, _) => allocator.recycle_or_remove_segment(&segment),
            Self::Thread(preallocator) => {
                preallocator.retire_segment(segment);
                Ok(())
            }
        }
    }
}

/// The thread that prepares segments, and the state that it shares with the WAL.
pub(crate) struct Preallocator {
    shared: Arc<PreallocatorState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
pub(crate) struct PreallocatorState {
    segments: Mutex<SegmentQueues>,
    changed: Condvar,
}

impl PreallocatorState {
    /// Whether another thread waits for this one.
    fn is_awaited(&self) -> bool {
        let segments = self.segments.lock();
        segments.wanted && segments.ready.is_empty() || segments.release_wanted || segments.stopped
    }

    /// Whether the file of a retired segment still has to be recycled or removed.
    pub(crate) fn is_retiring(&self) -> bool {
        let segments = self.segments.lock();
        segments.retiring.is_some() || !segments.retired.is_empty()
    }

    /// Has the thread remove the files that the WAL can do without, and waits for that.
    pub(crate) fn remove_spare_segments(&self) {
        let mut segments = self.segments.lock();
        segments.release_wanted = true;
        self.changed.notify_all();
        self.changed.wait_while(&mut segments, |segments| segments.release_wanted && !segments.stopped);
    }
}

/// Bounded by [`READY_SEGMENTS`] and by the number of existing segments.
#[derive(Default)]
struct SegmentQueues {
    ready: VecDeque<Segment>,
    // The WAL is waiting for a segment.
    wanted: bool,
    // A caller is waiting for unused files to be removed.
    release_wanted: bool,
    retired: VecDeque<Segment>,
    // The id of the one that the thread has taken from those.
    retiring: Option<u32>,
    failed: Option<DiskError>,
    stopped: bool,
}

impl Preallocator {
    fn start(allocator: SegmentAllocator, ready: VecDeque<Segment>) -> Result<Self, DiskError> {
        let shared = Arc::new(PreallocatorState::default());
        shared.segments.lock().ready = ready;
        let theirs = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("wal-prealloc".to_owned())
            .spawn(move || run_preallocator(allocator, &theirs))
            .context("start the thread that prepares", "segments")?;
        Ok(Self { shared, thread: Some(thread) })
    }

    fn take_segment(&self) -> Result<Segment, DiskError> {
        let mut segments = self.shared.segments.lock();
        loop {
            if let Some(segment) = segments.ready.pop_front() {
                segments.wanted = false;
                self.shared.changed.notify_all();
                return Ok(segment);
            }
            if let Some(error) = segments.failed.take() {
                return Err(error);
            }
            if segments.stopped {
                let source = std::io::Error::other("the thread that prepares segments has ended");
                return Err(DiskError { action: "prepare", name: "a segment".to_owned(), source });
            }
            segments.wanted = true;
            self.shared.changed.notify_all();
            self.shared.changed.wait(&mut segments);
        }
    }

    fn retire_segment(&self, segment: Segment) {
        self.shared.segments.lock().retired.push_back(segment);
        self.shared.changed.notify_all();
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.shared.segments.lock().stopped = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread that prepares log segments has panicked");
        }
    }
}

fn run_preallocator(mut allocator: SegmentAllocator, shared: &PreallocatorState) {
    // Whatever the reason for the end, the WAL must not wait for a thread that no longer exists.
    let _stop = StopOnDrop(shared);
    loop {
        let (retired, was_wanted, releases) = {
            let mut segments = shared.segments.lock();
            segments.retiring = None;
            while !segments.stopped
                && !segments.release_wanted
                && segments.retired.is_empty()
                && segments.ready.len() >= READY_SEGMENTS
            {
                shared.changed.wait(&mut segments);
            }
            if segments.stopped {
                return;
            }
            // Each retired segment costs a sync, and the WAL must not wait for a long series of them.
            let reuses_spare = segments.wanted && segments.ready.is_empty() && !allocator.spares.is_empty();
            let retired = if reuses_spare { None } else { segments.retired.pop_front() };
            segments.retiring = retired.as_ref().map(|segment| segment.id);
            let releases = !reuses_spare && retired.is_none() && segments.release_wanted;
            (retired, segments.wanted, releases)
        };
        let done = match &retired {
            Some(segment) => allocator.recycle_or_remove_segment(segment).map(|()| None),
            None if releases => allocator.remove_spare_segments(shared).map(|()| None),
            None if was_wanted => allocator.allocate(&|| shared.is_awaited()).map(Some),
            None => allocator.preallocate(&|| shared.is_awaited()).map(Some),
        };
        let mut segments = shared.segments.lock();
        // A failure answers the request as well.
        if releases || retired.is_some() && done.is_err() {
            segments.release_wanted = false;
            shared.changed.notify_all();
        }
        match done {
            Ok(made) => segments.ready.extend(made),
            // The disk was full, but no data is lost, and the WAL did not need the segment yet.
            Err(error) if error.source.kind() == ErrorKind::StorageFull && !was_wanted && !releases => {
                // Its file still exists. Removing a later one first would leave a gap.
                if let Some(segment) = retired {
                    segments.retired.push_front(segment);
                }
                if !segments.wanted && !segments.release_wanted {
                    shared.changed.wait_for(&mut segments, RETRY_INTERVAL);
                }
            }
            Err(error) => {
                segments.failed = Some(error);
                return;
            }
        }
        shared.changed.notify_all();
    }
}

struct StopOnDrop<'a>(&'a PreallocatorState);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.segments.lock().stopped = true;
        self.0.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::sim::SimDisk;

    /// A disk that can be switched to "full".
    #[derive(Clone, Default)]
    struct DiskFullInjector {
        disk: SimDisk,
        full: Arc<AtomicBool>,
        refused: Arc<AtomicBool>,
    }

    impl Disk for DiskFullInjector {
        fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
            if self.full.load(Ordering::SeqCst) {
                self.refused.store(true, Ordering::SeqCst);
                return Err(ErrorKind::StorageFull.into());
            }
            self.disk.create(name)
        }

        fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
            self.disk.open(name)
        }

        fn rename(&self, source: &str, target: &str) -> io::Result<()> {
            self.disk.rename(source, target)
        }

        fn remove(&self, name: &str) -> io::Result<()> {
            self.disk.remove(name)
        }

        fn list(&self) -> io::Result<Vec<String>> {
            self.disk.list()
        }

        fn sync_dir(&self) -> io::Result<()> {
            self.disk.sync_dir()
        }
    }

    fn start_preallocator(fillable: &DiskFullInjector) -> Preallocator {
        let allocator = SegmentAllocator::new(Arc::new(fillable.clone()), 1 << 12, 1, &[])
            .expect("there is nothing to clean");
        Preallocator::start(allocator, VecDeque::new()).expect("a thread starts")
    }

    #[test]
    fn preallocation_resumes_when_disk_has_space() {
        let fillable = DiskFullInjector::default();
        fillable.full.store(true, Ordering::SeqCst);
        let preallocator = start_preallocator(&fillable);
        while !fillable.refused.load(Ordering::SeqCst) {
            std::thread::yield_now();
        }
        fillable.full.store(false, Ordering::SeqCst);
        assert!(preallocator.take_segment().is_ok());
    }

    #[test]
    fn taking_a_segment_fails_when_disk_is_full() {
        let fillable = DiskFullInjector::default();
        fillable.full.store(true, Ordering::SeqCst);
        let error = start_preallocator(&fillable).take_segment().err().expect("there is no room");
        assert_eq!(error.source.kind(), ErrorKind::StorageFull);
    }

    #[test]
    fn paced_zeros_end_when_the_wal_waits_or_catches_up() {
        const PIECES: u64 = 16;
        let bytes = PIECES * ZERO_BYTES as u64;
        for (awaited_at, used_per_piece, expected) in
            [(u64::MAX, 0, PIECES), (3, 0, 3), (u64::MAX, bytes / 8, 5)]
        {
            let mut allocator = SegmentAllocator::new(Arc::new(SimDisk::default()), bytes, 1, &[])
                .expect("there is nothing to clean");
            let (preallocated, pieces) = (Arc::clone(&allocator.preallocated), std::cell::Cell::new(0));
            preallocated.store(bytes, Ordering::Relaxed);
            let is_awaited = || {
                preallocated.fetch_sub(used_per_piece, Ordering::Relaxed);
                pieces.set(pieces.get() + 1);
                pieces.get() == awaited_at
            };
            let segment = allocator.allocate(&is_awaited).expect("created");
            assert_eq!((pieces.get(), segment.file.len().expect("readable")), (expected, bytes));
        }
    }
}
