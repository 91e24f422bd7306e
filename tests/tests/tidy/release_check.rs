//! Runs `.ci/full` in a small repository, whose parts only note that they have run.

use std::process::{Command, Output};

use tempfile::TempDir;

const SET_UP: &str = r#"
mkdir .ci docs tests
cp "$SOURCE/.ci/full" .ci
sed '/^| `/d' "$SOURCE/docs/test-results.md" > docs/test-results.md
printf '#!/bin/sh\n[ $1 = build ] || { echo $2$WEEK_SEED >> .git/ran; $MEANWHILE; [ $2 != "$FAILING" ]; }\n' > .ci/test
printf '#!/bin/sh\necho riscv64\n' > .ci/uname
chmod +x .ci/*
echo 'version = "1"' > Cargo.toml
touch docs/support.md
git init -q
git config user.name test
git config user.email test@example.com
"#;
const COMMIT: &str = "git add . && git commit -qm change";

struct Repository {
    folder: TempDir,
    parts: &'static str,
}

impl Repository {
    fn new(parts: &'static str) -> Self {
        let repository = Self { folder: tempfile::tempdir().expect("a folder"), parts };
        repository.succeeds(SET_UP);
        repository.succeeds(COMMIT);
        repository
    }

    fn shell(&self, script: &str) -> Output {
        let folder = self.folder.path();
        let path = format!("{}/.ci:{}", folder.display(), std::env::var("PATH").expect("PATH is set"));
        let mut command = Command::new("bash");
        command.args(["-ec", &format!("exec 2>&1; {script}")]).current_dir(folder).env_clear();
        command.env("PATH", path).env("PARTS", self.parts).env("SOURCE", ::tests::repository_root());
        command.output().expect("bash starts")
    }

    #[track_caller]
    fn succeeds(&self, script: &str) -> String {
        let output = self.shell(script);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    #[track_caller]
    fn fails(&self, script: &str, message: &str) {
        let output = self.shell(script);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stdout).contains(message),
            "{output:?}"
        );
    }

    fn commit_change(&self) {
        self.succeeds(&format!("echo more >> code; {COMMIT}"));
    }

    /// The parts that have run since the last call.
    fn take_runs(&self) -> String {
        self.succeeds("touch .git/ran; xargs < .git/ran; rm .git/ran")
    }
}

#[test]
#[ignore = "make test-interop: needs git"]
fn long_tests_resume_with_the_stalest_part_that_fits() {
    let repository = Repository::new("a b c");
    for part in ["b", "a"] {
        repository.succeeds(&format!("full run {part}"));
        repository.commit_change();
    }
    repository.take_runs();
    repository.fails("FAILING=b full run", "NOT passed yet: b\n");
    assert_eq!(repository.take_runs(), "c b a");
    repository.succeeds(&format!("{COMMIT}; full run; full run"));
    assert_eq!(repository.take_runs(), "b");

    repository.commit_change();
    repository.fails("PARTS='new a' MINUTES=19 full run", "NOT passed yet: new\n");
    assert_eq!(repository.take_runs(), "a");
}

#[test]
#[ignore = "make test-interop: needs git"]
fn run_that_differs_from_the_commit_is_not_recorded() {
    let repository = Repository::new("a");
    for run in [
        "full run a one_test",
        "KVORUM_BINARY=other full run a",
        "SPACE_SEEDS=0 full run a",
        "touch code; full run a",
    ] {
        assert!(repository.succeeds(run).contains("NOT recorded"), "{run}");
        assert_eq!(repository.take_runs(), "a");
        repository.succeeds("git diff --exit-code docs");
    }
    repository.fails("full run", "uncommitted changes");
    repository.fails("rm code; MEANWHILE='touch code' full run a", "files have changed meanwhile");
    repository
        .succeeds("rm code; SPACE_SEED=7 full run a; grep '| SPACE_SEED=7 | passed |' docs/test-results.md");
}

#[test]
#[ignore = "make test-interop: needs git"]
fn release_needs_a_pass_of_each_part_since_the_candidate() {
    let repository = Repository::new("a b");
    repository.fails("full run; full check", "names no candidate");
    repository.commit_change();
    repository.fails("full candidate; full run a; full check", "b: it has not run on the candidate");
    repository.fails("FAILING=b WEEK_SEED=3 full run || full check", "b: failed");
    repository.commit_change();
    repository.take_runs();
    repository.succeeds("full run; full check");
    assert_eq!(repository.take_runs(), "b3");
    repository.fails(&format!("sed -i s/1/2/ Cargo.toml; {COMMIT}; full check"), "names no candidate");
}

#[test]
#[ignore = "make test-interop: needs git"]
fn part_that_cannot_run_needs_a_sentence_in_the_support_page() {
    let repository = Repository::new("systemd");
    repository.fails("full candidate; full run systemd", "cannot run here: it needs x86-64");
    repository.fails("full check", "must NOT be released");
    repository
        .succeeds("echo 'The part `systemd` cannot run on this machine.' > docs/support.md; full check");
    assert_eq!(repository.take_runs(), "");
}
