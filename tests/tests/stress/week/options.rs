//! What a seed chooses.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Tls,
    Users,
    /// In place of simple tokens.
    Jwt,
    LeaseCheckpoints,
    Compaction,
    /// In place of periodic compaction.
    ByRevision,
    HashChecks,
    Backups,
    AuditLog,
    LogRotation,
    Bridge,
    MemoryLimit,
    DailyKill,
}

/// Each choice, the seeds from 1 to 8 that make it, and its flags. Seed 1 makes all, and each pair of choices occurs in all four
/// combinations. Higher seeds choose at random.
const TABLE: [(Choice, [u64; 4], &[&str]); 13] = [
    (Choice::Tls, [1, 2, 3, 4], &[]),
    (Choice::Users, [1, 2, 5, 6], &["--bcrypt-cost=4"]),
    (Choice::Jwt, [1, 4, 6, 8], &["--auth-token=jwt,sign-method=HS256,priv-key=../jwt.key"]),
    (
        Choice::LeaseCheckpoints,
        [1, 2, 7, 8],
        &["--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true"],
    ),
    (Choice::Compaction, [1, 2, 4, 7], &["--auto-compaction-retention=8h"]),
    (
        Choice::ByRevision,
        [1, 3, 4, 5],
        &["--auto-compaction-mode=revision", "--auto-compaction-retention=100"],
    ),
    (Choice::HashChecks, [1, 3, 6, 7], &["--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true"]),
    (Choice::Backups, [1, 2, 3, 8], &["--archive-dir=../backups"]),
    (
        Choice::AuditLog,
        [1, 5, 6, 8],
        &["--audit-log-path=audit.log", r#"--audit-log-rotation-config-json={"maxsize":1,"maxbackups":1}"#],
    ),
    (
        Choice::LogRotation,
        [1, 4, 5, 8],
        &[
            "--log-outputs=stderr,rotated.log",
            "--enable-log-rotation",
            r#"--log-rotation-config-json={"maxsize":1,"maxage":2}"#,
        ],
    ),
    (Choice::Bridge, [1, 4, 6, 7], &["--v2-bridge-prefix=/v2/"]),
    (Choice::MemoryLimit, [1, 2, 3, 6], &["--memory-limit=256MiB"]),
    (Choice::DailyKill, [1, 3, 5, 7], &[]),
];

#[derive(Debug)]
pub(super) struct Options(Vec<Choice>);

impl Options {
    pub(super) fn of_seed(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let rows = TABLE
            .iter()
            .filter(|(_, seeds, _)| if seed <= 8 { seeds.contains(&seed) } else { random.random() });
        Self(rows.map(|(choice, ..)| *choice).collect())
    }

    pub(super) fn has(&self, choice: Choice) -> bool {
        self.0.contains(&choice)
    }

    pub(super) fn compacts(&self) -> bool {
        self.has(Choice::Compaction) || self.has(Choice::ByRevision)
    }

    pub(super) fn flags(&self) -> Vec<&'static str> {
        TABLE
            .iter()
            .filter(|(choice, ..)| self.has(*choice))
            .flat_map(|(.., flags)| *flags)
            .copied()
            .collect()
    }
}
