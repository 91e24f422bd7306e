//! An in-memory disk that simulates power loss: the test double of [`Disk`], for tests of this crate and of others.
//!
//! Any subset of the unsynced changes can be lost: per sector, and per name (creates, renames, removals). A sector is
//! never torn. A failed sync behaves as badly as a real kernel may: reads still return the written data, but no later
//! sync makes it durable unless it is written again.
//!
//! There is no randomness: the caller chooses what is lost, by bits or by a seed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::{Disk, File};

/// Which of the unsynced changes survive a power loss, oldest first.
#[derive(Clone, Copy, Debug)]
pub enum PowerLossPolicy {
    /// None of them.
    All,
    /// All of them.
    Nothing,
    /// Those whose bit is set. None from the 65th on.
    Keep(u64),
    /// Each with a probability that depends on the seed.
    Seed(u64),
}

/// A failure to simulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InjectedFault {
    /// The power fails during this change, and all later calls fail.
    Power(u64),
    /// Only the write with this number fails, half completed.
    Write(u64),
    /// Only the sync with this number fails.
    Sync(u64),
    /// Only the next sync of the file with this number fails.
    FileSync(u64),
}

/// The simulated disk. Clones share its state.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Default)]
struct DiskState {
    sector_bytes: usize,
    files: BTreeMap<u64, FileContent>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    /// In the order in which they were made.
    pending: Vec<UnsyncedChange>,
    next_file: u64,
    changes: u64,
    writes: u64,
    syncs: u64,
    fault: Option<InjectedFault>,
}

#[derive(Clone, Default)]
struct FileContent {
    cached: Vec<u8>,
    durable: Vec<u8>,
}

/// A change that is lost or kept as a whole.
#[derive(Clone)]
enum UnsyncedChange {
    /// A sector after a write. It contains the earlier writes to the same sector.
    Sector {
        file: u64,
        at: usize,
        image: Vec<u8>,
    },
    Create {
        name: String,
        file: u64,
    },
    Rename {
        source: String,
        target: String,
        file: u64,
    },
    Remove {
        name: String,
        file: u64,
    },
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new(512)
    }
}

impl SimDisk {
    /// An empty disk with sectors of `sector_bytes`.
    pub fn new(sector_bytes: usize) -> Self {
        Self {
            state: Arc::new(Mutex::new(DiskState {
                sector_bytes: sector_bytes.max(1),
                ..DiskState::default()
            })),
        }
    }

    /// The number of changes that a power loss could lose now.
    pub fn unsynced_change_count(&self) -> usize {
        self.state.lock().pending.len()
    }

    /// The number of modifying calls so far (writes, syncs, creates, renames, removals, directory syncs).
    pub fn change_count(&self) -> u64 {
        self.state.lock().changes
    }

    /// The number of writes and of syncs so far.
    pub fn writes_and_syncs(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.writes, state.syncs)
    }

    /// From the modifying call number `change` on (the first is 0), everything fails. If that call is a write or
    /// changes a name, its change is pending, so that [`Self::power_loss`] decides about it; if it is a sync, it has no
    /// effect.
    pub fn cut_power_at(&self, change: u64) {
        self.state.lock().fault = Some(InjectedFault::Power(change));
    }

    /// The write number `write` (the first is 0) fails after writing half of its data.
    pub fn fail_write(&self, write: u64) {
        self.state.lock().fault = Some(InjectedFault::Write(write));
    }

    /// The `fdatasync` number `sync` (the first is 0) fails.
    pub fn fail_sync(&self, sync: u64) {
        self.state.lock().fault = Some(InjectedFault::Sync(sync));
    }

    /// The next sync of the existing file `name` fails. Unlike [`Self::fail_sync`], it is not affected by other threads'
    /// syncs of other files.
    pub fn fail_next_sync_of(&self, name: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        state.fault = Some(InjectedFault::FileSync(*state.names.get(name).ok_or(io::ErrorKind::NotFound)?));
        Ok(())
    }

    /// Returns the disk as it is after a power loss. `self` is not changed, so that other losses can be tried.
    #[must_use]
    pub fn power_loss(&self, loss: PowerLossPolicy) -> Self {
        let state = self.state.lock();
        let mut picker = ChangeSurvivalPolicy::new(loss);
        let mut names = state.durable_names.clone();
        let mut files = state.files.clone();
        for change in state.pending.iter().filter(|_| picker.next_change_survives()) {
            change.persist(&mut names, &mut files);
        }
        for content in files.values_mut() {
            content.cached.clone_from(&content.durable);
        }
        files.retain(|file, _| names.values().any(|named| named == file));
        Self::from_parts(&state, names.clone(), names, files, Vec::new())
    }

    /// Returns the disk as a new process finds it after the old one was killed: nothing is lost, and nothing more is
    /// synced.
    #[must_use]
    pub fn restart(&self) -> Self {
        let state = self.state.lock();
        let (names, durable) = (state.names.clone(), state.durable_names.clone());
        Self::from_parts(&state, names, durable, state.files.clone(), state.pending.clone())
    }

    /// Flips bits of the byte at `offset` of `name`, both on disk and in memory.
    pub fn damage(&self, name: &str, offset: usize, mask: u8) {
        let mut state = self.state.lock();
        if let Some(content) = state.file_content_mut(name) {
            for bytes in [&mut content.cached, &mut content.durable] {
                if let Some(byte) = bytes.get_mut(offset) {
                    *byte ^= mask;
                }
            }
        }
    }

    /// The current content of a file.
    pub fn read(&self, name: &str) -> Vec<u8> {
        self.state.lock().file_content_mut(name).map_or_default(|content| content.cached.clone())
    }

    fn from_parts(
        state: &DiskState,
        names: BTreeMap<String, u64>,
        durable_names: BTreeMap<String, u64>,
        files: BTreeMap<u64, FileContent>,
        pending: Vec<UnsyncedChange>,
    ) -> Self {
        let state = DiskState {
            sector_bytes: state.sector_bytes,
            files,
            names,
            durable_names,
            pending,
            next_file: state.next_file,
            ..DiskState::default()
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    fn file_handle(&self, file: u64) -> Arc<dyn File> {
        Arc::new(SimFile { disk: self.clone(), file })
    }
}

impl Disk for SimDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let mut state = self.state.lock();
        let dies = state.count_change_and_check_power()?;
        let file = state.next_file;
        state.next_file += 1;
        state.files.insert(file, FileContent::default());
        state.names.insert(name.to_owned(), file);
        state.pending.push(UnsyncedChange::Create { name: name.to_owned(), file });
        dies.then_some(()).map_or_else(|| Ok(self.file_handle(file)), |()| Err(power_off_error()))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let state = self.state.lock();
        state.fail_if_powered_off()?;
        state.names.get(name).map(|file| self.file_handle(*file)).ok_or_else(|| not_found_error(name))
    }

    fn rename(&self, source: &str, target: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        let dies = state.count_change_and_check_power()?;
        let file = state.names.remove(source).ok_or_else(|| not_found_error(source))?;
        state.names.insert(target.to_owned(), file);
        state.pending.push(UnsyncedChange::Rename {
            source: source.to_owned(),
            target: target.to_owned(),
            file,
        });
        if dies { Err(power_off_error()) } else { Ok(()) }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        let dies = state.count_change_and_check_power()?;
        let file = state.names.remove(name).ok_or_else(|| not_found_error(name))?;
        state.pending.push(UnsyncedChange::Remove { name: name.to_owned(), file });
        if dies { Err(power_off_error()) } else { Ok(()) }
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        state.fail_if_powered_off()?;
        Ok(state.names.keys().cloned().collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.count_change_and_check_power()? {
            return Err(power_off_error());
        }
        state.persist_matching_changes(|change| !matches!(change, UnsyncedChange::Sector { .. }));
        Ok(())
    }
}

impl DiskState {
    fn fail_if_powered_off(&self) -> io::Result<()> {
        match self.fault {
            Some(InjectedFault::Power(at)) if self.changes > at => Err(power_off_error()),
            _ => Ok(()),
        }
    }

    /// Counts a modifying call, and returns whether the power fails during it.
    fn count_change_and_check_power(&mut self) -> io::Result<bool> {
        self.fail_if_powered_off()?;
        let dies = self.fault == Some(InjectedFault::Power(self.changes));
        self.changes += 1;
        Ok(dies)
    }

    fn file_content_mut(&mut self, name: &str) -> Option<&mut FileContent> {
        let file = self.names.get(name)?;
        self.files.get_mut(file)
    }

    /// Makes the changes durable for which `reaches` returns true, in order.
    fn persist_matching_changes(&mut self, reaches: impl Fn(&UnsyncedChange) -> bool) {
        for change in std::mem::take(&mut self.pending) {
            if reaches(&change) {
                change.persist(&mut self.durable_names, &mut self.files);
            } else {
                self.pending.push(change);
            }
        }
    }

    fn write(&mut self, file: u64, offset: usize, bytes: &[u8]) {
        let sector_bytes = self.sector_bytes;
        let Some(content) = self.files.get_mut(&file) else { return };
        let end = offset + bytes.len();
        if content.cached.len() < end {
            content.cached.resize(end, 0);
        }
        if let Some(target) = content.cached.get_mut(offset..end) {
            target.copy_from_slice(bytes);
        }
        let mut at = offset - offset % sector_bytes;
        while at < end {
            let image =
                content.cached.get(at..content.cached.len().min(at + sector_bytes)).unwrap_or_default();
            self.pending.push(UnsyncedChange::Sector { file, at, image: image.to_vec() });
            at += sector_bytes;
        }
    }
}

impl UnsyncedChange {
    fn persist(&self, names: &mut BTreeMap<String, u64>, files: &mut BTreeMap<u64, FileContent>) {
        match self {
            Self::Sector { file, at, image } => {
                let Some(content) = files.get_mut(file) else { return };
                let end = at + image.len();
                if content.durable.len() < end {
                    content.durable.resize(end, 0);
                }
                if let Some(target) = content.durable.get_mut(*at..end) {
                    target.copy_from_slice(image);
                }
            }
            Self::Create { name, file } => {
                names.insert(name.clone(), *file);
            }
            Self::Rename { source, target, file } => {
                if names.get(source) == Some(file) {
                    names.remove(source);
                }
                names.insert(target.clone(), *file);
            }
            Self::Remove { name, file } => {
                if names.get(name) == Some(file) {
                    names.remove(name);
                }
            }
        }
    }
}

struct SimFile {
    disk: SimDisk,
    file: u64,
}

impl File for SimFile {
    fn pwrite(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        let dies = state.count_change_and_check_power()?;
        let fails = state.fault == Some(InjectedFault::Write(state.writes));
        state.writes += 1;
        let done = if fails { bytes.len() / 2 } else { bytes.len() };
        state.write(self.file, offset as usize, bytes.get(..done).unwrap_or_default());
        if dies || fails { Err(power_off_error()) } else { Ok(()) }
    }

    fn pread(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let state = self.disk.state.lock();
        state.fail_if_powered_off()?;
        let bytes = state.files.get(&self.file).map_or_default(|content| content.cached.as_slice());
        let offset = offset as usize;
        let wanted = bytes.get(offset..offset + into.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        into.copy_from_slice(wanted);
        Ok(())
    }

    fn fdatasync(&self) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        if state.count_change_and_check_power()? {
            return Err(power_off_error());
        }
        let fails = state.fault == Some(InjectedFault::Sync(state.syncs))
            || state.fault.take_if(|fault| *fault == InjectedFault::FileSync(self.file)).is_some();
        state.syncs += 1;
        let ours = |change: &UnsyncedChange| matches!(change, UnsyncedChange::Sector { file, .. } if *file == self.file);
        if fails {
            // The kernel now considers the pages clean, but their content is only in memory.
            state.pending.retain(|change| !ours(change));
            return Err(io::Error::other("simulated sync failure"));
        }
        state.persist_matching_changes(ours);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let state = self.disk.state.lock();
        state.fail_if_powered_off()?;
        Ok(state.files.get(&self.file).map_or(0, |content| content.cached.len() as u64))
    }
}

/// Decides for each change whether it survives.
enum ChangeSurvivalPolicy {
    Always(bool),
    Bits(u64),
    Seed { state: u64, threshold: u64 },
}

impl ChangeSurvivalPolicy {
    fn new(loss: PowerLossPolicy) -> Self {
        match loss {
            PowerLossPolicy::All => Self::Always(false),
            PowerLossPolicy::Nothing => Self::Always(true),
            PowerLossPolicy::Keep(bits) => Self::Bits(bits),
            PowerLossPolicy::Seed(seed) => {
                let mut state = seed;
                let threshold = splitmix64(&mut state);
                Self::Seed { state, threshold }
            }
        }
    }

    fn next_change_survives(&mut self) -> bool {
        match self {
            Self::Always(keeps) => *keeps,
            Self::Bits(bits) => {
                let keeps = *bits & 1 == 1;
                *bits >>= 1;
                keeps
            }
            Self::Seed { state, threshold } => splitmix64(state) < *threshold,
        }
    }
}

/// SplitMix64: random enough to choose a subset, and the same on every machine.
fn splitmix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

fn power_off_error() -> io::Error {
    io::Error::other("simulated disk failure")
}

fn not_found_error(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("no file {name}"))
}
