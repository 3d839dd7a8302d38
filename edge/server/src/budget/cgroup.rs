//! Finds how much memory the kernel allows this process.

use std::path::Path;

/// The lowest memory limit of the process's cgroup and its ancestors, or else the physical memory, in bytes.
pub(crate) fn available_bytes() -> usize {
    let system = rustix::system::sysinfo();
    let physical = (system.totalram as usize).saturating_mul(system.mem_unit as usize);
    let memberships = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limit(Path::new("/sys/fs/cgroup"), &memberships).map_or(physical, |limit| limit.min(physical))
}

/// A container may see its own cgroup at `mount` while `memberships` has the host's path for it. The walk up
/// to the root covers that too.
fn limit(mount: &Path, memberships: &str) -> Option<usize> {
    let limit_of = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let names: &[&str] =
            if controllers.is_empty() { &["memory.max", "memory.high"] } else { &["memory.limit_in_bytes"] };
        let dirs =
            Path::new(path.trim_start_matches('/')).ancestors().map(|dir| mount.join(controllers).join(dir));
        let files = dirs.flat_map(|dir| names.iter().map(move |name| dir.join(name)));
        files.filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse::<usize>().ok()).min()
    };
    memberships.lines().filter_map(limit_of).min()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn limit_with(memberships: &str, files: &[(&str, &str)]) -> Option<usize> {
        let mount = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = mount.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{content}\n")).unwrap();
        }
        limit(mount.path(), memberships)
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
