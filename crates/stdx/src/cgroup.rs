//! The memory limit of this process's cgroup, as set by a container or by systemd.

use std::fs;
use std::path::Path;

/// cgroup v1 shows a number near 2^63 if there is no limit.
const LIMIT_BYTES_MAX: u64 = 1 << 60;

/// The lowest memory limit of this process's cgroup and its parents, in bytes, if there is one that can be read.
pub fn cgroup_memory_limit() -> Option<u64> {
    find_memory_limit(&|path| fs::read_to_string(path).ok())
}

fn find_memory_limit(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let (groups, mounts) = (read("/proc/self/cgroup".as_ref())?, read("/proc/self/mountinfo".as_ref())?);
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let mut limits: Vec<u64> = Vec::new();
    for mount in mounts.lines() {
        let fields: Vec<&str> = mount.split(' ').collect();
        let [_, _, _, root, point, .., kind, _, options] = fields[..] else { continue };
        let own_group = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_v1 = kind == "cgroup" && has_memory(options) && has_memory(controllers);
            (is_v1 || kind == "cgroup2" && controllers.is_empty()).then_some(path)
        });
        let Some(group) = own_group.and_then(|group| Path::new(group).strip_prefix(root).ok()) else {
            continue;
        };
        let file = |group: &Path, name| read(&Path::new(point).join(group).join(name)).unwrap_or_default();
        if kind == "cgroup" {
            // This includes the parents that a container cannot see.
            let stats = file(group, "memory.stat");
            let limit = stats.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            limits.extend(limit.and_then(|limit| limit.parse::<u64>().ok()));
        } else {
            let texts =
                group.ancestors().flat_map(|group| [file(group, "memory.max"), file(group, "memory.high")]);
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min().filter(|limit| *limit < LIMIT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "40 36 0:36 /docker/c /cg/memory rw shared:9 - cgroup cgroup rw,memory\n\
                      46 36 0:42 / /cg/unified rw - cgroup2 cgroup2 rw";
    const V2: &str =
        "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 22 0:26 / /cg rw - cgroup2 cgroup2 rw,nsdelegate";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let own = [("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)];
        find_memory_limit(&|path| {
            own.iter()
                .chain(files)
                .find(|(name, _)| path == Path::new(name))
                .map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn v1_limit_is_read_at_the_mount_of_a_container() {
        let groups = "5:cpu,cpuacct:/other\n4:memory:/docker/c\n0::/";
        let with_stats = |stats| limit(groups, V1, &[("/cg/memory/memory.stat", stats)]);
        assert_eq!(with_stats("rss 5\nhierarchical_memory_limit 700\n"), Some(700));
        assert_eq!(with_stats("hierarchical_memory_limit 9223372036854771712\n"), None);
    }

    #[test]
    fn v2_limit_is_the_lowest_of_all_parents() {
        let files = [
            ("/cg/pod/c/memory.max", "max\n"),
            ("/cg/pod/memory.max", "500\n"),
            ("/cg/memory.max", "900\n"),
            ("/cg/unit/memory.high", "300\n"),
        ];
        let limits = ["0::/pod/c", "0::/unit", "0::/"].map(|group| limit(group, V2, &files));
        assert_eq!(limits, [Some(500), Some(300), Some(900)]);
        assert_eq!((limit("0::/pod/c", V2, &files[..1]), limit("", "", &files)), (None, None));
    }
}
