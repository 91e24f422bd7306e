//! Forged WALs with valid checksums, written by an attacker with access to the directory. In etcd, such WALs caused a
//! panic or were accepted (CVE-2020-15112, CVE-2020-15106 and the audit of 2020). Here each one is rejected at the
//! start with a message that names the problem and its place, and the directory is not changed.

use std::fs;
use std::path::Path;

use ::tests::Cluster;
use ::tests::cluster::ClusterConfig;
use anyhow::{Context, ensure};

const HEAD_BYTES: usize = 24;
const START: u8 = 1;
const ENTRY: u8 = 2;
const HARD_STATE: u8 = 3;
const CUT: u8 = 4;
const RESET: u8 = 5;

/// A record as described in docs/FORMATS.md, without its checksums.
#[derive(Clone, Debug)]
struct WalRecord {
    synced: u32,
    kind: u8,
    payload: Vec<u8>,
    /// A length that is written instead of the payload's real one.
    claimed_length: Option<u32>,
}

/// The decoded first segment of a WAL.
struct Segment {
    crc_seed: u32,
    records: Vec<WalRecord>,
}

impl Segment {
    fn read(log: &Path) -> anyhow::Result<Self> {
        let meta = fs::read(log.join("meta"))?;
        let field = |at: usize| meta.get(at..at + 8).context("the identity is whole");
        // The checksum's start value: salt, cluster, member, and number of the segment.
        let crc_seed = crc32c::crc32c(field(32)?);
        let crc_seed = crc32c::crc32c_append(crc32c::crc32c_append(crc_seed, field(16)?), field(24)?);
        let crc_seed = crc32c::crc32c_append(crc_seed, &1_u32.to_le_bytes());
        let bytes = fs::read(log.join("00000001.seg"))?;
        let mut rest = &bytes[..];
        let mut records = Vec::new();
        while let Some((head, behind)) = rest.split_first_chunk::<HEAD_BYTES>() {
            let (length, kind) = (u32_at(head, 16) as usize, head[20]);
            if kind == 0 {
                break;
            }
            let payload = behind.get(..length).context("a record is whole")?.to_vec();
            records.push(WalRecord { synced: u32_at(head, 12), kind, payload, claimed_length: None });
            rest = rest.get((HEAD_BYTES + length).next_multiple_of(8)..).context("a record is whole")?;
        }
        let segment = Self { crc_seed, records };
        ensure!(bytes.starts_with(&segment.encode()), "encoding a decoded segment changes it");
        Ok(segment)
    }

    /// Encodes the segment with record headers, chained checksums and padding.
    fn encode(&self) -> Vec<u8> {
        let (mut out, mut previous) = (Vec::new(), self.crc_seed);
        for record in &self.records {
            let begin = out.len();
            out.extend([0; 4]);
            let length = record.claimed_length.unwrap_or(record.payload.len() as u32);
            for number in [previous, 1, record.synced, length] {
                out.extend(number.to_le_bytes());
            }
            out.extend([record.kind, 0, 0, 0]);
            out.extend(&record.payload);
            out.resize(out.len().next_multiple_of(8), 0);
            previous = crc32c::crc32c_append(self.crc_seed, &out[begin + 4..]);
            out[begin..begin + 4].copy_from_slice(&previous.to_le_bytes());
        }
        out
    }

    /// The position of the last entry in the list of records.
    fn last_entry(&self) -> usize {
        self.records.iter().rposition(|record| record.kind == ENTRY).expect("something was written")
    }

    /// The index and term of an entry.
    fn entry_index_and_term(&self, at: usize) -> (u64, u64) {
        let payload = &self.records[at].payload;
        (u64_at(payload, 0), u64_at(payload, 8))
    }

    fn push_record(&mut self, kind: u8, payload: Vec<u8>) {
        let synced = self.records.last().map_or(0, |record| record.synced);
        self.records.push(WalRecord { synced, kind, payload, claimed_length: None });
    }

    fn push_entry(&mut self, ahead: u64, term: u64, kind: u8, data: &[u8]) {
        let (last, _) = self.entry_index_and_term(self.last_entry());
        let entry = [
            &last.wrapping_add(ahead).to_le_bytes()[..],
            &term.to_le_bytes(),
            &[0, 0, 0, 0, kind, 0, 0, 0],
            data,
        ];
        self.push_record(ENTRY, entry.concat());
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("it is there"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("it is there"))
}

fn encode_position(index: u64, term: u64) -> Vec<u8> {
    [index.to_le_bytes(), term.to_le_bytes()].concat()
}

/// A description, the change to the segment, and the expected error.
type ForgedWalCase = (&'static str, fn(&mut Segment), &'static str);

const FORGERIES: [ForgedWalCase; 12] = [
    (
        "a gap of one",
        |log| log.push_entry(2, log.entry_index_and_term(log.last_entry()).1, 0, b""),
        "an entry out of order",
    ),
    ("a gap to the end of all", |log| log.push_entry(u64::MAX / 2, 9, 0, b""), "an entry out of order"),
    ("an index twice", |log| log.push_entry(0, 9, 0, b""), "an entry out of order"),
    (
        "a gap before the last",
        |log| {
            let at = log.last_entry();
            let ahead = log.entry_index_and_term(at).0 + 1;
            log.records[at].payload[..8].copy_from_slice(&ahead.to_le_bytes());
        },
        "an entry out of order",
    ),
    ("a term that goes back", |log| log.push_entry(1, 0, 0, b""), "an entry out of order"),
    (
        "CVE-2020-15106: a length of four GiB",
        |log| {
            let at = log.records.len() / 2;
            log.records[at].claimed_length = Some(u32::MAX);
        },
        "a bad record before data that was synced later",
    ),
    (
        "a context that is longer than its entry",
        |log| {
            let at = log.last_entry();
            log.records[at].payload[16..20].copy_from_slice(&u32::MAX.to_le_bytes());
        },
        "a record of unknown kind or layout",
    ),
    ("a kind that nobody knows", |log| log.push_record(9, vec![0; 40]), "a record of unknown kind or layout"),
    (
        "a hard state that is cut",
        |log| log.push_record(HARD_STATE, vec![1; 23]),
        "a record of unknown kind or layout",
    ),
    (
        "a cut beyond the end",
        |log| log.push_record(CUT, encode_position(u64::MAX, 1)),
        "a cut beyond the end",
    ),
    (
        "a beginning at the end of all",
        |log| log.push_record(RESET, encode_position(u64::MAX, 1)),
        "an index above the valid maximum",
    ),
    (
        "a start in the middle",
        |log| log.push_record(START, log.records[0].payload.clone()),
        "a start record inside a segment",
    ),
];

#[test]
fn cve_2020_15112_forged_wal_is_refused_with_its_reason() -> anyhow::Result<()> {
    let program = ::tests::ServerBinary::kvorum()?;
    let mut cluster = Cluster::start(&ClusterConfig::new(&program, 1))?;
    let client = cluster.member(0).client()?;
    for number in 0..20 {
        client.put(&format!("k{number}"), "value")?;
    }
    cluster.member_mut(0).kill()?;
    let log = cluster.member(0).data_dir().join("member/wal");
    let file = log.join("00000001.seg");
    let before = fs::read(&file)?;
    for (what, forge, expect) in FORGERIES {
        let mut segment = Segment::read(&log)?;
        forge(&mut segment);
        let mut forged = segment.encode();
        forged.resize(before.len().max(forged.len()), 0);
        fs::write(&file, &forged)?;
        expect_start_failure(&mut cluster, what, &[expect, "00000001.seg at byte"])?;
        ensure!(fs::read(&file)? == forged, "{what}: the failed start changed the log");
        fs::write(&file, &before)?;
    }
    // Valid records with an entry that contains no command. This is detected when the entry is applied.
    let mut segment = Segment::read(&log)?;
    segment.push_entry(1, segment.entry_index_and_term(segment.last_entry()).1, 0, b"\x03\xff\xff\xff");
    let mut forged = segment.encode();
    forged.resize(before.len(), 0);
    fs::write(&file, &forged)?;
    expect_start_failure(
        &mut cluster,
        "an entry that is no command",
        &["a log entry does not contain a valid command"],
    )?;
    // With the original WAL, the member starts again.
    fs::write(&file, &before)?;
    cluster.restart(0)?;
    ensure!(cluster.member(0).client()?.get("k19")?.as_deref() == Some("value"), "a written key is missing");
    cluster.mark_passed()
}

/// Starts the member, which must exit with these error messages.
fn expect_start_failure(cluster: &mut Cluster, what: &str, expect: &[&str]) -> anyhow::Result<()> {
    let logged = cluster.member(0).log().len();
    cluster.spawn_member(0)?;
    let status = cluster.member_mut(0).wait_exit().with_context(|| what.to_owned())?;
    ensure!(!status.success(), "{what}: it exited with {status}");
    let log = cluster.member(0).log();
    let log = log.get(logged..).unwrap_or(&log);
    for words in expect {
        ensure!(log.contains(words), "{what}: {words:?} is not in the log:\n{log}");
    }
    ensure!(!log.contains("panicked"), "{what}: a panic:\n{log}");
    Ok(())
}
