//! An upgrade from the chart and the programs of the last release, and its rollback.

use std::process::Command;

use ::tests::repository_root;
use anyhow::ensure;
use serde_json::json;
use types::{LEVEL, PREVIOUS_LEVEL};

use super::node::Node;
use super::release::{CHART, Release, UPGRADE};
use crate::kubernetes::stdout_of;
use crate::upgrade::{LAST_RELEASE, build_release};

#[test]
#[ignore = "make test-full PART=kubelet: needs a kubelet, root and cgroup v1"]
fn released_chart_is_upgraded_rolled_back_and_raised_needs_root() -> anyhow::Result<()> {
    let server = build_release(LAST_RELEASE)?.path;
    let client = server.with_file_name(format!("kvorumctl-{LAST_RELEASE}"));
    Node::with(|node| {
        Release::with(node, |release| {
            let unpack = format!(
                r#"git archive {LAST_RELEASE} docker | tar -x -C "$0" && cp "$1" "$0/kvorum" && cp "$2" "$0/kvorumctl""#
            );
            let mut shell = Command::new("sh");
            stdout_of(
                shell
                    .args(["-c", &unpack])
                    .args([release.dir(), &server, &client])
                    .current_dir(repository_root()),
            )?;
            node.import_image(LAST_RELEASE, ["kvorum", "kvorumctl"].map(|name| release.dir().join(name)))?;
            release.install_chart(&format!("$DIR/{CHART}"), &json!({"image": {"tag": LAST_RELEASE}}), "")?;
            release.wait_for_members(3)?;
            release.kvorumctl("put app/a 1")?;

            let upgrade = format!("{UPGRADE} --set image.tag={}", env!("CARGO_PKG_VERSION"));
            for (command, key) in
                [(&*upgrade, "app/b"), ("helm rollback kvorum", "app/c"), (&upgrade, "app/d")]
            {
                release.run(command)?;
                release.wait_for_members(3)?;
                release.kvorumctl(&format!("put {key} 1"))?;
            }
            let printed = release.kvorumctl("raise-level")?;
            ensure!(printed.contains(&format!("from {PREVIOUS_LEVEL} to {LEVEL}")), "{printed}");
            release.ensure_keys(0, &["app/a", "app/b", "app/c", "app/d"])
        })
    })
}
