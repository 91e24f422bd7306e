//! When `docker/rolling-restart` pauses. Substitutes for `docker` and `sleep` record its steps, so no time passes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::ensure;

/// A member in `STALE` or `DOWN` is that until its `up`. After the steps in `FAILS_AFTER`, infra2 fails one check.
const DOCKER: &str = r#"#!/bin/bash
member="${*: -1}" steps="$(< "$STEPS")"
is_in() { [[ $1 == *$2* && $steps != *$2* ]]; }
case "$*" in
  'compose ps'*) echo "$member" ;;
  'compose --dry-run up'*) if is_in "$STALE" "$member"; then echo Recreated; else echo Running; fi ;;
  'compose up'*) ! is_in "$STALE $DOWN" "$member" || printf '%s ' "$member" >> "$STEPS" ;;
  inspect*) is_in "$DOWN" "$member" || echo running ;;
  exec*)
    if [[ $2 == infra2 && $steps == "$FAILS_AFTER " ]]; then printf 'fails ' >> "$STEPS"; exit 1; fi
    ! is_in "$DOWN" "$2" ;;
esac
"#;
const SLEEP: &str = "#!/bin/sh\nprintf '%ss ' \"$1\" >> \"$STEPS\"\n";

#[test]
fn member_is_stopped_only_after_all_have_served_for_three_seconds() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    for (name, script) in [("docker", DOCKER), ("sleep", SLEEP)] {
        fs::write(dir.path().join(name), script)?;
        fs::set_permissions(dir.path().join(name), Permissions::from_mode(0o755))?;
    }
    let steps = dir.path().join("steps");
    for (stale, down, fails_after, expected) in [
        ("", "", "", ""),
        ("", "infra1", "", "infra1"),
        ("infra0 infra1", "", "", "1s 1s 1s infra0 1s 1s 1s infra1"),
        ("infra2", "", "", "1s 1s 1s infra2"),
        ("infra0 infra1", "infra1", "", "infra1 1s 1s 1s infra0"),
        ("infra0", "", "1s 1s", "1s 1s fails 1s 1s 1s infra0"),
    ] {
        fs::write(&steps, "")?;
        let output = Command::new(::tests::repository_root().join("docker/rolling-restart"))
            .env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH")?))
            .envs([("STALE", stale), ("DOWN", down), ("FAILS_AFTER", fails_after)])
            .env("STEPS", &steps)
            .output()?;
        ensure!(output.status.success(), "{output:?}");
        assert_eq!(fs::read_to_string(&steps)?.trim_end(), expected, "stale: {stale}; down: {down}");
    }
    Ok(())
}
