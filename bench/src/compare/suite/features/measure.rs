//! Measures one case on two systems, which take turns.
//!
//! INVARIANT: both systems run the same operations, so they have the same data and revisions, and must give the same answers.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use super::answer::{Answer, Tolerance};
use super::catalog::{Case, Line};
use super::processes::Usage;
use super::session::Session;

/// The kernel adds a thread's run time to its clock when it stops running, shortly after its response.
const CLOCK_LAG: Duration = Duration::from_millis(1);
/// The first operation only warms up, unless it takes this long.
const LONG_OPERATION: Duration = Duration::from_millis(400);
/// A turn has at most this many times the operations of the one before.
const GROWTH_MAX: u32 = 30;
/// Larger answers are compared only for the first operation, because that takes longer than the operation.
const REPEATEDLY_COMPARED_BYTES: usize = 200_000;

/// How long a line is measured.
#[derive(Clone, Copy)]
pub(super) struct Effort {
    pub(super) rounds: usize,
    /// The time that the slower system should need for one turn.
    pub(super) turn: Duration,
}

struct Turn {
    usage: Usage,
    /// Includes the steps `before`.
    elapsed: Duration,
    /// The answers of the last operation.
    answers: Vec<Answer>,
}

/// Runs `work` on both sessions at once. An error names its system.
async fn on_both<T>(
    sessions: &mut [Session; 2],
    work: impl AsyncFn(&mut Session) -> Result<T>,
) -> Result<[T; 2]> {
    let [ours, theirs] = sessions;
    Ok(tokio::try_join!(on_one(ours, &work), on_one(theirs, &work))?.into())
}

async fn on_one<T>(session: &mut Session, work: &impl AsyncFn(&mut Session) -> Result<T>) -> Result<T> {
    Box::pin(work(session)).await.with_context(|| session.processes.system.name.clone())
}

/// For each meter of `case` and each system, the cost of one operation in each round.
pub(super) async fn measure(
    sessions: &mut [Session; 2],
    case: &Case<'_>,
    effort: Effort,
) -> Result<Vec<[Vec<f64>; 2]>> {
    let line = case.line;
    let tolerance = Tolerance { ignored: case.ignored_fields(), unordered: line.unordered.clone() };
    on_both(sessions, async |session| session.begin_line(case).await).await?;
    let mut costs = vec![[Vec::new(), Vec::new()]; case.meters().len()];
    let (mut count, mut rounds, mut is_first) = (1, 0, true);
    while rounds < effort.rounds {
        let work = async |session: &mut Session| take_turn(session, line, count).await;
        let turns = if line.together {
            on_both(sessions, work).await?
        } else if rounds % 2 == 0 {
            [on_one(&mut sessions[0], &work).await?, on_one(&mut sessions[1], &work).await?]
        } else {
            let theirs = on_one(&mut sessions[1], &work).await?;
            [on_one(&mut sessions[0], &work).await?, theirs]
        };
        let [ours, theirs] = &turns;
        if is_first
            || ours.answers.iter().map(Answer::encoded_bytes).sum::<usize>() <= REPEATEDLY_COMPARED_BYTES
        {
            tolerance.check_equal(&ours.answers, &theirs.answers)?;
        }
        let elapsed = ours.elapsed.max(theirs.elapsed);
        if is_round(elapsed, effort.turn, is_first) {
            rounds += 1;
            let operations = f64::from(count) * f64::from(line.operations.unwrap_or(1));
            for (&meter, costs) in case.meters().iter().zip(&mut costs) {
                for (turn, costs) in turns.iter().zip(costs) {
                    costs.push(turn.usage.cost(meter) / operations);
                }
            }
        }
        (count, is_first) = (next_count(count, elapsed, effort.turn), false);
    }
    let [ours, theirs] = on_both(sessions, async |session| {
        session.run(&line.check).await?;
        Ok(session.take_answers())
    })
    .await?;
    tolerance.check_equal(&ours, &theirs).context("the check")?;
    Ok(costs)
}

/// Whether a turn counts. The others warm up, and find the number of operations that fills a turn.
fn is_round(elapsed: Duration, wanted: Duration, is_first: bool) -> bool {
    elapsed >= wanted / 2 && (!is_first || elapsed >= LONG_OPERATION)
}

fn next_count(count: u32, elapsed: Duration, wanted: Duration) -> u32 {
    ((f64::from(count) * wanted.div_duration_f64(elapsed)).ceil() as u32)
        .clamp(1, count.saturating_mul(GROWTH_MAX))
}

/// Runs `count` operations. If each needs steps `before` it, each is measured on its own.
async fn take_turn(session: &mut Session, line: &Line, count: u32) -> Result<Turn> {
    let (batches, batch_size) = if line.before.0.is_empty() { (1, count) } else { (count, 1) };
    let (mut usage, mut elapsed) = (Usage::default(), Duration::ZERO);
    for _ in 0..batches {
        let batch_start = Instant::now();
        session.begin_operation();
        if !line.before.0.is_empty() {
            session.run(&line.before).await?;
            session.take_answers();
            sleep(CLOCK_LAG).await;
        }
        let (used, start) = (session.processes.usage()?, Instant::now());
        for at in 0..batch_size {
            if at > 0 {
                session.begin_operation();
            }
            session.run(&line.run).await?;
            session.end_operation();
        }
        usage.wall += start.elapsed().as_secs_f64();
        elapsed += batch_start.elapsed();
        sleep(CLOCK_LAG).await;
        usage.add_interval(used, session.processes.usage()?);
    }
    Ok(Turn { usage, elapsed, answers: session.take_answers() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TURN: Duration = Duration::from_millis(100);

    #[test]
    fn count_approaches_the_time_of_a_turn() {
        let after = |count, micros| next_count(count, Duration::from_micros(micros), TURN);
        assert_eq!(
            [after(1, 10), after(30, 12_500), after(8, 200_000), after(1, 9_000_000)],
            [30, 240, 4, 1]
        );
    }

    #[test]
    fn short_and_cold_turns_do_not_count() {
        let counts = |millis, is_first| is_round(Duration::from_millis(millis), TURN, is_first);
        assert_eq!(
            [counts(20, false), counts(90, false), counts(90, true), counts(900, true)],
            [false, true, false, true]
        );
    }
}
