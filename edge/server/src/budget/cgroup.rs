//! Finds how much memory the kernel allows this process, and how much of that is still free.

use std::path::{Path, PathBuf};

const MOUNT: &str = "/sys/fs/cgroup";
/// Version 1 writes "no limit" as a number above this.
const LIMIT_BYTES_MAX: u64 = 1 << 60;

/// The names that one version of cgroups uses.
struct Names {
    limits: &'static [&'static str],
    usage: &'static str,
    /// The lines of `memory.stat` that count as usage, but that the kernel frees on demand.
    reclaimable: &'static [&'static str],
}

const VERSION_1: Names = Names {
    limits: &["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    reclaimable: &["total_active_file", "total_inactive_file"],
};
const VERSION_2: Names = Names {
    limits: &["memory.max", "memory.high"],
    usage: "memory.current",
    reclaimable: &["active_file", "inactive_file", "slab_reclaimable"],
};

/// A cgroup that has a memory limit.
struct Limited {
    dir: PathBuf,
    names: &'static Names,
    limit: usize,
}

impl Limited {
    fn free_bytes(&self) -> Option<usize> {
        let usage = read_number(&self.dir.join(self.names.usage))?;
        let stat = std::fs::read_to_string(self.dir.join("memory.stat")).ok()?;
        let reclaimable = self.names.reclaimable.iter().filter_map(|name| field(&stat, name)).sum();
        Some(self.limit.saturating_sub(usage.saturating_sub(reclaimable)))
    }
}

/// The lowest memory limit of the process's cgroup and its ancestors, or else the physical memory, in bytes.
pub(crate) fn available_bytes() -> usize {
    let system = rustix::system::sysinfo();
    let physical = (system.totalram as usize).saturating_mul(system.mem_unit as usize);
    limit(Path::new(MOUNT), &memberships()).map_or(physical, |limit| limit.min(physical))
}

/// How much more the process could use before the machine or one of its cgroups runs out. `None` if unknown.
pub(super) fn free_bytes() -> Option<usize> {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let machine = field(&meminfo, "MemAvailable:").map(|kib| kib.saturating_mul(1024));
    machine.into_iter().chain(free_in_cgroups(Path::new(MOUNT), &memberships())).min()
}

fn memberships() -> String {
    std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

fn limit(mount: &Path, memberships: &str) -> Option<usize> {
    limited_cgroups(mount, memberships).iter().map(|cgroup| cgroup.limit).min()
}

fn free_in_cgroups(mount: &Path, memberships: &str) -> Option<usize> {
    limited_cgroups(mount, memberships).iter().filter_map(Limited::free_bytes).min()
}

/// A container may see its own cgroup at `mount` while `memberships` has the host's path for it. The walk up
/// to the root covers that too.
fn limited_cgroups(mount: &Path, memberships: &str) -> Vec<Limited> {
    let mut cgroups = Vec::new();
    for line in memberships.lines() {
        let Some((controllers, path)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(':'))
        else {
            continue;
        };
        let names = if controllers.is_empty() { &VERSION_2 } else { &VERSION_1 };
        for ancestor in Path::new(path.trim_start_matches('/')).ancestors() {
            let dir = mount.join(controllers).join(ancestor);
            let limit = names.limits.iter().filter_map(|name| read_number(&dir.join(name))).min();
            if let Some(limit) = limit.filter(|limit| *limit as u64 <= LIMIT_BYTES_MAX) {
                cgroups.push(Limited { dir, names, limit });
            }
        }
    }
    cgroups
}

fn read_number(file: &Path) -> Option<usize> {
    std::fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// The number on the line whose first word is `name`.
fn field(text: &str, name: &str) -> Option<usize> {
    let line = text.lines().find(|line| line.split_whitespace().next() == Some(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn mount_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let mount = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = mount.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{content}\n")).unwrap();
        }
        mount
    }

    fn limit_with(memberships: &str, files: &[(&str, &str)]) -> Option<usize> {
        limit(mount_with(files).path(), memberships)
    }

    #[test]
    fn the_fullest_cgroup_decides_what_is_free_and_its_page_cache_counts_as_free() {
        let mount = mount_with(&[
            ("a/b/memory.max", "500"),
            ("a/b/memory.current", "100"),
            ("a/b/memory.stat", "anon 100"),
            ("a/memory.max", "1000"),
            ("a/memory.current", "990"),
            ("a/memory.stat", "anon 940\ninactive_file 30\nactive_file 20"),
        ]);
        assert_eq!(free_in_cgroups(mount.path(), "0::/a/b"), Some(60));
        assert_eq!(free_in_cgroups(mount.path(), "0::/c"), None);
    }

    #[test]
    fn the_lowest_limit_up_to_the_root_applies() {
        assert_eq!(limit_with("0::/a/b", &[("a/b/memory.max", "max"), ("a/memory.max", "500")]), Some(500));
        assert_eq!(limit_with("0::/", &[("memory.max", "500"), ("memory.high", "400")]), Some(400));
        assert_eq!(limit_with("0::/a", &[("a/memory.max", "max"), ("b/memory.max", "1")]), None);
        let version_1 = "5:cpu:/\n4:memory:/docker/1f\n0::/";
        assert_eq!(limit_with(version_1, &[("memory/docker/1f/memory.limit_in_bytes", "300")]), Some(300));
        assert_eq!(limit_with(version_1, &[("memory/memory.limit_in_bytes", "200")]), Some(200));
    }
}
