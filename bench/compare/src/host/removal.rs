//! Removing what a server left. A thousand logs are thousands of files, and each may wait for the disk.

use std::fs;
use std::path::{Path, PathBuf};

/// Removals that wait at the same time.
const THREADS: usize = 32;

/// Removes a directory and all in it, as far as it can. Follows no link.
pub(super) fn remove(dir: &Path) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let dirs: Vec<PathBuf> = dirs.map(|entry| entry.path()).collect();
    if dirs.len() < THREADS {
        dirs.iter().for_each(|dir| remove(dir));
    } else {
        std::thread::scope(|scope| {
            for share in dirs.chunks(dirs.len().div_ceil(THREADS)) {
                scope.spawn(|| share.iter().for_each(|dir| drop(fs::remove_dir_all(dir))));
            }
        });
    }
    drop(fs::remove_dir_all(dir));
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn all_is_removed_but_what_a_link_leads_to() {
        let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        (0..=THREADS).for_each(|log| fs::create_dir_all(dir.path().join(format!("logs/{log}"))).unwrap());
        fs::create_dir(other.path().join("kept")).unwrap();
        std::os::unix::fs::symlink(other.path(), dir.path().join("link")).unwrap();
        remove(dir.path());
        assert!(!dir.path().exists() && other.path().join("kept").exists());
    }
}
