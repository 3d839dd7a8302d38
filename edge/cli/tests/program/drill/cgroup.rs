//! Limits a broker to 512 MB of memory.

use std::path::{Path, PathBuf};

use crate::process::Fixture;

pub(super) const LIMIT_BYTES: usize = 512_000_000;

/// Runs the fixture's commands in `cgroup`. Without one, only the broker's own setting applies.
pub(super) fn limit(mut fixture: Fixture, cgroup: Option<&Cgroup>) -> Fixture {
    let Some(Cgroup(dir)) = cgroup else {
        return fixture.with("MALACHI_MEMORY_LIMIT", &(LIMIT_BYTES / 4 * 3).to_string());
    };
    let enter = ["sh", "-ec", r#"echo $$ > "$0/cgroup.procs"; exec "$@""#, dir.to_str().unwrap()];
    fixture.command_prefix = enter.map(str::to_owned).into();
    fixture
}

/// A memory cgroup below that of this process. It is removed on drop.
pub(super) struct Cgroup(PathBuf);

impl Cgroup {
    pub(super) fn create(name: &str) -> Option<Self> {
        std::fs::read_to_string("/proc/self/cgroup").ok()?.lines().find_map(|line| {
            let (controller, own) = line.split_once(':')?.1.split_once(":/")?;
            let limit = match controller {
                "memory" => "memory.limit_in_bytes",
                "" => "memory.max",
                _ => return None,
            };
            let name = format!("malachi-drill-{}-{name}", std::process::id());
            let dir = Path::new("/sys/fs/cgroup").join(controller).join(own).join(name);
            std::fs::create_dir(&dir).ok()?;
            let limit = dir.join(limit);
            let cgroup = Self(dir);
            (limit.exists() && std::fs::write(limit, LIMIT_BYTES.to_string()).is_ok()).then_some(cgroup)
        })
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        drop(std::fs::remove_dir(&self.0));
    }
}
