//! Drives the policy, the ledger and the plans with a seeded model of a member whose volumes fill.
//!
//! A tick is one interval between readings. Clients append and overwrite, the log takes segments, and backups, downloads and
//! snapshots from the leader come at random times. Everything that a job writes is taken from a volume of a fixed size.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::flush::FlushSchedule;
use super::*;
use crate::ledger::{Ledger, Reservation, Volume, Writer};
use crate::limits::{READING_INTERVAL, SEGMENT_BYTES, reserve};
use crate::plan::entry_bytes;

const MIB: u64 = 1 << 20;
const MEMTABLES: u64 = 16 * MIB;
const DATA: usize = 0;
/// Clients write during these ticks. As many follow in which nothing new begins.
const BUSY_TICKS: u64 = 1500;

/// A job that writes, or waits until it may.
struct Running {
    writer: Writer,
    reservation: Reservation,
    bytes: u64,
    /// `None` while it waits.
    written: Option<u64>,
    /// The free space that clients had not taken when it began.
    client_bytes_at_start: u64,
}

struct Model {
    random: StdRng,
    now: Instant,
    sizes: [u64; 2],
    log_volume: usize,
    /// The bytes per tick of the clients and of a merge, and the part of the writes that replaces rows.
    rates: (u64, u64),
    overwritten_percent: u64,
    ledger: Arc<Ledger>,
    policy: Policy,
    flushes: FlushSchedule,
    reading: Reading,

    live: u64,
    dead: u64,
    unflushed: u64,
    /// The used and the prepared part of the log.
    log: (u64, u64),
    /// Replaced files that a checkpoint keeps, and the tick at which the last download ends.
    pinned: u64,
    download_until: u64,
    /// The step, and the dead rows that it drops.
    merge: Option<(Running, u64)>,
    others: Vec<Running>,
    /// All that clients have added to the volume of the data.
    client_bytes: u64,
    counts: Counts,
}

/// How often the seeds have met each situation.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    merges: u64,
    deferrals: u64,
    delayed_writes: u64,
    waits: u64,
    finished_jobs: u64,
    yields: u64,
}

impl Model {
    fn draw(seed: u64, counts: Counts) -> Self {
        let (mut random, now) = (StdRng::seed_from_u64(seed), Instant::now());
        let live = random.random_range(50..600) * MIB;
        let data = live * random.random_range(150..500) / 100 + 256 * MIB;
        Self {
            sizes: [data, random.random_range(128..512) * MIB],
            log_volume: random.random_range(0..2),
            rates: (random.random_range(MIB / 8..6 * MIB), random.random_range(2..60) * MIB),
            overwritten_percent: random.random_range(85..=100),
            random,
            now,
            ledger: Arc::default(),
            policy: Policy::new(now),
            flushes: FlushSchedule::new(now, 64 * MIB),
            reading: Reading::default(),
            live,
            dead: 0,
            unflushed: 0,
            log: (0, 3 * SEGMENT_BYTES),
            pinned: 0,
            download_until: 0,
            merge: None,
            others: Vec::new(),
            client_bytes: 0,
            counts,
        }
    }

    /// Fails if more was written to the volume than it holds, which would stop the member.
    fn volume(&self, id: usize) -> Volume {
        let jobs = self.merge.iter().map(|(step, _)| step).chain(&self.others).filter_map(|job| job.written);
        let data = if id == DATA { self.live + self.dead + self.pinned + jobs.sum::<u64>() } else { 0 };
        let used = data + if id == self.log_volume { self.log.0 + self.log.1 } else { 0 };
        let free = self.sizes[id].checked_sub(used).expect("the volume holds what was written");
        Volume { id: id as u64, free, size: self.sizes[id] }
    }

    fn unreserved(&self, id: usize) -> u64 {
        self.volume(id).free.saturating_sub(self.ledger.reserved(id as u64).firm)
    }

    fn measure(&mut self, ends_interval: bool) {
        let [data, log] = [(self.reading.data, DATA), (self.reading.log, self.log_volume)]
            .map(|(plan, id)| plan.next(self.volume(id), self.ledger.reserved(id as u64), ends_interval));
        let reading = &mut self.reading;
        (reading.data, reading.log, reading.unflushed) = (data, log, self.unflushed);
        (reading.v3.total, reading.v3.likely) = (self.live + self.dead, self.dead);
        (reading.database, reading.merge_output) = (reading.v3, self.live);
        reading.are_flushes_paused = data.automatic_flush_bytes() < self.unflushed.max(MEMTABLES);
    }

    /// The member's own clients obey the plans. The entries of other members' clients are refused only by a full volume.
    fn write(&mut self) {
        let Reading { data, log, .. } = self.reading;
        let mut bytes = self.random.random_range(0..=2 * self.rates.0);
        let is_reserved = data.is_reserved() || log.is_reserved();
        self.reading.delayed_writes += u64::from(is_reserved);
        if is_reserved || data.is_low() || log.is_low() {
            bytes /= 8;
        }
        bytes = bytes.min(entry_bytes(&data, &log, self.log.1).unwrap_or(u64::MAX));
        if bytes > self.log.1 {
            assert!(self.unreserved(self.log_volume) >= SEGMENT_BYTES, "the log has its next segment");
            self.add_segment();
        }
        self.log = (self.log.0 + bytes, self.log.1 - bytes);
        self.unflushed += bytes;
        self.reading.applied.0 += 1;
        self.reading.applied_wal_bytes += bytes;
        while self.log.1 <= 2 * SEGMENT_BYTES && self.unreserved(self.log_volume) >= 2 * SEGMENT_BYTES {
            self.add_segment();
        }
    }

    fn add_segment(&mut self) {
        self.log.1 += SEGMENT_BYTES;
        self.client_bytes += if self.log_volume == DATA { SEGMENT_BYTES } else { 0 };
    }

    /// Like the store, it measures again, and flushes only what fits. A reading follows.
    fn flush(&mut self) {
        if self.unflushed + backend::Store::FLUSH_MARGIN_BYTES <= self.unreserved(DATA) {
            let dead = self.unflushed * self.overwritten_percent / 100;
            (self.live, self.dead) = (self.live + self.unflushed - dead, self.dead + dead);
            self.client_bytes += std::mem::take(&mut self.unflushed);
            self.log.0 %= SEGMENT_BYTES;
            self.measure(false);
        }
    }

    fn has_checkpoint(&self, tick: u64) -> bool {
        tick < self.download_until
            || self.others.iter().any(|job| job.writer == Writer::Backup && job.written.is_some())
    }

    fn start_merge(&mut self, tick: u64) {
        let files = self.live + self.dead;
        for (output, is_live_bound) in [(files, false), (self.live, true)] {
            let bound = CompactionBound { output, pinned: 0 };
            let reservation = self.ledger.request_merge(DATA as u64, bound);
            let (ahead, free, is_pinned) =
                (reservation.ahead(), self.volume(DATA).free, self.has_checkpoint(tick));
            let step = Step { bound, is_live_bound, ahead, free, is_pinned };
            let result = match self.policy.admit_step(self.now, &self.reading, step) {
                Verdict::MeasureLiveRows(_) if !is_live_bound => continue,
                Verdict::Run => {
                    reservation.grant();
                    let (writer, bytes, client_bytes_at_start) = (Writer::Merge, self.live, 0);
                    let step =
                        Running { writer, reservation, bytes, written: Some(0), client_bytes_at_start };
                    self.merge = Some((step, self.dead));
                    return;
                }
                Verdict::Defer => {
                    let floor = if ahead.requested > 0 { backup_floor } else { reserve };
                    let needed = files + ahead.requested + floor(self.sizes[DATA]).max(self.unflushed + MIB);
                    assert!(
                        (is_pinned || ahead.requested > 0) && free < needed,
                        "a merge is deferred for a reason"
                    );
                    self.counts.deferrals += 1;
                    MergeResult::Deferred
                }
                Verdict::InUse => MergeResult::Failed,
                _ => MergeResult::NoRoom,
            };
            self.policy.step(self.now, Event::MergeEnded(result));
            return;
        }
    }

    fn advance_merge(&mut self, tick: u64) {
        let Some((step, dead)) = &mut self.merge else { return };
        let (bytes, dead, written) =
            (step.bytes, *dead, step.bytes.min(step.written.unwrap_or(0) + self.rates.1));
        step.written = Some(written);
        step.reservation.record_progress(written);
        self.volume(DATA);
        if written == bytes {
            self.merge = None;
            self.dead -= dead;
            self.pinned += if self.has_checkpoint(tick) { bytes + dead } else { 0 };
            self.counts.merges += 1;
            self.policy.step(self.now, Event::MergeEnded(MergeResult::Done));
        }
    }

    fn start_other_jobs(&mut self, tick: u64) {
        for writer in [Writer::Backup, Writer::Sort, Writer::Fetch] {
            if self.random.random_ratio(1, 300) && self.others.iter().all(|job| job.writer != writer) {
                let (bytes, client_bytes_at_start) = (self.live, 0);
                let reservation = self.ledger.request(writer, DATA as u64, bytes);
                self.others.push(Running {
                    writer,
                    reservation,
                    bytes,
                    written: None,
                    client_bytes_at_start,
                });
            }
        }
        if self.random.random_ratio(1, 300) {
            self.download_until = tick + self.random.random_range(1..200);
        }
    }

    /// The files of these jobs are deleted at their end, as a backup replaces an older one.
    fn advance_other_jobs(&mut self) {
        for at in (0..self.others.len()).rev() {
            let (volume, job) = (self.volume(DATA), &self.others[at]);
            let has_fetch =
                self.others.iter().any(|job| job.writer == Writer::Fetch && job.written.is_some());
            let written = match (job.written, job.reservation.room(|| volume)) {
                (None, room) if room.should_wait => {
                    self.counts.waits += 1;
                    continue;
                }
                (None, room) if room.bytes < job.bytes => None,
                (None, _) => {
                    job.reservation.grant();
                    self.others[at].client_bytes_at_start = self.client_bytes;
                    Some(0)
                }
                (Some(written), _) if written == job.bytes => {
                    self.counts.finished_jobs += 1;
                    None
                }
                (Some(_), _) if job.writer != Writer::Fetch && job.reservation.must_yield(|| volume) => {
                    let taken = self.client_bytes - job.client_bytes_at_start;
                    assert!(
                        taken > reserve(volume.size) || has_fetch,
                        "no optional job takes another's space"
                    );
                    self.counts.yields += 1;
                    None
                }
                (Some(written), _) => Some(job.bytes.min(written + 8 * MIB)),
            };
            self.others[at].written = written;
            match written {
                Some(written) => self.others[at].reservation.record_progress(written),
                None => drop(self.others.remove(at)),
            }
        }
    }

    fn tick(&mut self, tick: u64) {
        self.now += READING_INTERVAL;
        self.measure(true);
        match self.policy.step(self.now, Event::Measured(&self.reading)) {
            Some(Job::Scan(_)) => drop(self.policy.step(self.now, Event::ScanEnded)),
            Some(Job::Merge(_)) => {
                self.flush();
                self.start_merge(tick);
                self.measure(false);
            }
            None => {}
        }
        let is_due = self.flushes.is_flush_due(self.now, &self.reading, self.unflushed);
        if is_due || self.unflushed >= MEMTABLES && !self.reading.are_flushes_paused {
            self.flush();
        }
        if tick < BUSY_TICKS {
            self.write();
            self.start_other_jobs(tick);
        }
        self.advance_other_jobs();
        self.advance_merge(tick);
        if !self.has_checkpoint(tick) {
            self.pinned = 0;
        }
    }
}

#[test]
fn jobs_and_the_log_share_filling_volumes_and_dead_rows_go_in_the_end() {
    let mut counts = Counts::default();
    for seed in 0..200 {
        // It is shown if this seed fails.
        eprintln!("seed {seed}");
        let mut model = Model::draw(seed, counts);
        (0..2 * BUSY_TICKS).for_each(|tick| model.tick(tick));
        let room = model.reading.data.merge_bytes(model.volume(DATA).free, model.unflushed, true);
        assert!(model.reading.scope_to_merge().is_none() || model.live > room, "dead rows are left");
        assert!(model.merge.is_none() && model.others.is_empty(), "a job waits for ever");
        counts = model.counts;
        counts.delayed_writes += model.reading.delayed_writes;
    }
    let Counts { merges, deferrals, delayed_writes, waits, finished_jobs, yields } = counts;
    let all = [merges, deferrals, delayed_writes, waits, finished_jobs, yields];
    assert!(all.iter().all(|count| *count >= 10), "the seeds miss a situation: {counts:?}");
}
