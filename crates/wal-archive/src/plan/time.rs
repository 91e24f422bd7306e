//! Finds the last entry that was applied by a given time.
//!
//! The state machine has no clock. Each member stamps an entry when it archives it, so a stamp is too late if the member was
//! away or behind, and too early if its clock is slow. The members' stamps are therefore compared:
//!
//! - An entry is in time if two members say so, or one that no other contradicts.
//! - A member that archived in one round what another has spread over a longer time was catching up, and contradicts nobody.
//! - Two members that agree outvote a third.
//! - What remains in doubt is left out if it is within [`CLOCK_SKEW_MAX`] of the target. Otherwise the operator must choose.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backup_store::Location;
use types::{Index, MemberId};

use super::catalog::ListedLog;
use super::history::History;
use crate::file_names::LogFile;
use crate::read_ahead::ReadAhead;
use crate::reader::ReadError;

/// Stamps that differ by no more than this count as agreeing.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

const SECOND_NS: i64 = 1_000_000_000;
const SKEW_NS: i64 = CLOCK_SKEW_MAX.as_secs() as i64 * SECOND_NS;

/// Entries that a member has archived with one stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round {
    pub(super) member: MemberId,
    pub(super) first: Index,
    pub(super) last: Index,
    pub(super) wall_ns: i64,
}

/// Where a time lies in a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cut {
    /// The last entry that is in time.
    pub(super) last: Option<Index>,
    /// Whether the entry after it is known to be too late, or no time is left for it.
    pub(super) is_complete: bool,
    /// The last entry that may be in time too, if the stamps contradict each other.
    pub(super) disputed: Option<Index>,
}

/// What the stamps say about an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Confirmed,
    InTime,
    Disputed,
    TooLate,
    Outvoted,
}

/// Consecutive entries with the same stamps.
struct Stretch {
    first: Index,
    last: Index,
    verdict: Verdict,
    earliest_ns: i64,
}

pub(super) fn to_ns(seconds: u64) -> i64 {
    i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(SECOND_NS)
}

/// Reads the stamps in these files, as far as each is intact. Also returns what is wrong with the others. It ends at an error
/// that is no damage.
pub fn read_rounds(location: &Location, files: Vec<LogFile>) -> (Vec<Round>, Vec<ReadError>) {
    let (mut files, mut rounds, mut errors) =
        (ReadAhead::new(location.clone(), files), Vec::new(), Vec::new());
    while errors.last().is_none_or(ReadError::is_damage)
        && let Some((file, reader)) = files.open_next(|_| true)
    {
        let read = reader.and_then(|mut reader| {
            while let Some(chunk) = reader.next_chunk()? {
                let ends = chunk.entries.first().zip(chunk.entries.last());
                rounds.extend(ends.map(|(first, last)| Round {
                    member: file.member,
                    first: first.index,
                    last: last.index,
                    wall_ns: chunk.wall_ns,
                }));
            }
            Ok(())
        });
        errors.extend(read.err().filter(|error| !matches!(error, ReadError::CutOff { .. })));
    }
    (rounds, errors)
}

/// `read` gets the files around the time, and returns their rounds.
pub(super) fn find_cut(
    history: &History<'_>,
    end: i64,
    read: &mut dyn FnMut(Vec<LogFile>) -> Vec<Round>,
) -> Cut {
    let point = |member, index, wall_ns| Round { member, first: index, last: index, wall_ns };
    let snapshots = history.snapshots.iter().map(|found| &found.file);
    let mut points: Vec<_> =
        snapshots.map(|file| point(file.member, file.index, to_ns(file.seconds))).collect();
    points.retain(|point| point.wall_ns <= end);
    let as_round = |log: &ListedLog| {
        let intact = log.intact?;
        let wall_ns = to_ns(intact.seconds.saturating_add(1));
        Some(Round { member: log.file.member, first: log.file.first, last: intact.index, wall_ns })
    };
    let is_early =
        |log: &ListedLog| as_round(log).is_some_and(|round| round.wall_ns <= end && round.last == log.last);
    let (early, late): (Vec<&ListedLog>, Vec<_>) =
        history.logs.iter().copied().partition(|log| is_early(log));
    // All members agree about the entries before `low`.
    let low = late.iter().map(|log| log.file.first).min().unwrap_or(Index(u64::MAX));
    let agreed = early.iter().map(|log| log.last).filter(|last| *last < low).max();
    let from = agreed.unwrap_or(low).min(Index(low.0.saturating_sub(1)));
    let mut high =
        early.iter().map(|log| log.last).chain(points.iter().map(|point| point.last)).fold(from, Index::max);

    let mut unread: Vec<&ListedLog> = history.logs.iter().copied().filter(|log| log.last >= from).collect();
    let mut rounds = Vec::new();
    loop {
        let wanted: Vec<_> =
            unread.extract_if(.., |log| log.file.first.0 <= high.0.saturating_add(1)).collect();
        if wanted.is_empty() {
            break;
        }
        rounds.extend(read(wanted.iter().map(|log| log.file.clone()).collect()));
        // They count where a file cannot be read.
        rounds.extend(wanted.into_iter().filter(|log| is_early(log)).filter_map(as_round));
        high =
            rounds.iter().filter(|round| round.wall_ns <= end).map(|round| round.last).fold(high, Index::max);
    }
    decide(&judge_entries(&by_member(rounds), &points, end), end)
}

/// The rounds of each member in order, with each entry in one of them.
fn by_member(mut rounds: Vec<Round>) -> BTreeMap<MemberId, Vec<Round>> {
    rounds.sort_by_key(|round| (round.wall_ns, round.first));
    let mut members: BTreeMap<MemberId, BTreeMap<Index, Round>> = BTreeMap::new();
    // Where an entry was archived twice, the earlier stamp counts.
    for mut round in rounds {
        let own = members.entry(round.member).or_default();
        while round.first <= round.last
            && let Some((_, known)) =
                own.range(..=round.first).next_back().filter(|(_, known)| known.last >= round.first)
        {
            round.first = Index(known.last.0.saturating_add(1));
        }
        if let Some((next, _)) = own.range(round.first..).next() {
            round.last = round.last.min(Index(next.0.saturating_sub(1)));
        }
        let before = own.range_mut(..round.first).next_back().map(|(_, before)| before);
        match before.filter(|before| before.wall_ns == round.wall_ns && before.last.0 + 1 == round.first.0) {
            _ if round.first > round.last => {}
            Some(before) => before.last = round.last,
            None => drop(own.insert(round.first, round)),
        }
    }
    members.into_iter().map(|(member, own)| (member, own.into_values().collect())).collect()
}

fn place_of(rounds: &[Round], index: Index) -> Option<usize> {
    let at = rounds.partition_point(|round| round.last < index);
    rounds.get(at).is_some_and(|round| round.first <= index).then_some(at)
}

/// Whether the last of `own` is that of a member which had the same time as `other`, and then fell behind.
fn was_catching_up(own: &[Round], other: &[Round]) -> bool {
    let is_spread = |round: &Round| {
        let start = other.partition_point(|seen| seen.last < round.first);
        let same = &other[start..other.partition_point(|seen| seen.first <= round.last).max(start)];
        same.first()
            .zip(same.last())
            .is_some_and(|(first, last)| last.wall_ns.saturating_sub(first.wall_ns) > SKEW_NS)
    };
    let has_agreed = |round: &Round| {
        place_of(other, round.last)
            .is_none_or(|at| round.wall_ns.saturating_sub(other[at].wall_ns) <= SKEW_NS)
    };
    own.last().is_some_and(is_spread) && own.iter().rfind(|round| !is_spread(round)).is_none_or(has_agreed)
}

/// `snapshots` are those taken in time.
fn judge_entries(members: &BTreeMap<MemberId, Vec<Round>>, snapshots: &[Round], end: i64) -> Vec<Stretch> {
    let all = members.values().flatten().chain(snapshots);
    let bounds: BTreeSet<u64> =
        all.flat_map(|round| [round.first.0, round.last.0.saturating_add(1)]).collect();
    let judge = |(first, next): (&u64, &u64)| {
        let (first, last) = (Index(*first), Index(next - 1));
        let mut in_time: BTreeMap<MemberId, i64> = BTreeMap::new();
        in_time.extend(
            snapshots.iter().filter(|point| point.last == first).map(|point| (point.member, point.wall_ns)),
        );
        // For each of the others, its rounds up to that of this entry.
        let mut late: Vec<(i64, &[Round])> = Vec::new();
        for (member, own) in members {
            match place_of(own, first).map(|at| (own[at].wall_ns, &own[..=at])) {
                Some((wall_ns, _)) if wall_ns <= end => drop(in_time.insert(*member, wall_ns)),
                Some(stamp) if !in_time.contains_key(member) => late.push(stamp),
                _ => {}
            }
        }
        let verdict = match in_time.keys().collect::<Vec<_>>()[..] {
            [] if late.is_empty() => return None,
            [] => Verdict::TooLate,
            [only] => {
                late.retain(|(_, own)| !members.get(only).is_some_and(|other| was_catching_up(own, other)));
                late.sort_by_key(|(wall_ns, _)| *wall_ns);
                match late.windows(2).any(|pair| pair[1].0.saturating_sub(pair[0].0) <= SKEW_NS) {
                    _ if late.is_empty() => Verdict::InTime,
                    true => Verdict::Outvoted,
                    false => Verdict::Disputed,
                }
            }
            _ => Verdict::Confirmed,
        };
        Some(Stretch { first, last, verdict, earliest_ns: in_time.into_values().min().unwrap_or(i64::MAX) })
    };
    bounds.iter().zip(bounds.iter().skip(1)).filter_map(judge).collect()
}

fn decide(stretches: &[Stretch], end: i64) -> Cut {
    let is_near = |stretch: &Stretch| stretch.earliest_ns >= end.saturating_sub(SKEW_NS);
    // The entries before a confirmed one are in time, whatever their stamps say.
    let start = stretches.iter().rposition(|stretch| stretch.verdict == Verdict::Confirmed).unwrap_or(0);
    let stretches = &stretches[start..];
    let is_in_time = |stretch: &&Stretch| matches!(stretch.verdict, Verdict::Confirmed | Verdict::InTime);
    let (kept, rest) = stretches.split_at(stretches.iter().take_while(is_in_time).count());
    let open = rest.iter().take_while(|stretch| stretch.verdict != Verdict::Outvoted);
    let doubtful: Vec<_> = open.filter(|stretch| stretch.verdict != Verdict::TooLate).collect();
    let is_followed = |last: &Stretch| rest.first().is_some_and(|next| next.first.0 == last.last.0 + 1);
    Cut {
        last: kept.last().map(|stretch| stretch.last),
        is_complete: kept.last().is_some_and(|last| is_near(last) || is_followed(last)),
        disputed: doubtful
            .last()
            .filter(|_| !doubtful.iter().copied().all(is_near))
            .map(|stretch| stretch.last),
    }
}
