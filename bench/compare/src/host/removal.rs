//! Removes server data in parallel. A thousand logs leave thousands of files, and each unlink may block on
//! the disk.

use std::fs;
use std::path::{Path, PathBuf};

const THREADS: usize = 32;

/// Removes a directory tree, ignoring errors. Does not follow symlinks.
pub(super) fn remove(dir: &Path) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let dirs: Vec<PathBuf> = dirs.map(|entry| entry.path()).collect();
    if dirs.len() < THREADS {
        dirs.iter().for_each(|dir| remove(dir));
    } else {
        std::thread::scope(|scope| {
            for chunk in dirs.chunks(dirs.len().div_ceil(THREADS)) {
                scope.spawn(|| chunk.iter().for_each(|dir| drop(fs::remove_dir_all(dir))));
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
    fn removal_does_not_follow_symlinks() {
        let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        (0..=THREADS).for_each(|log| fs::create_dir_all(dir.path().join(format!("logs/{log}"))).unwrap());
        fs::create_dir(other.path().join("kept")).unwrap();
        std::os::unix::fs::symlink(other.path(), dir.path().join("link")).unwrap();
        remove(dir.path());
        assert!(!dir.path().exists() && other.path().join("kept").exists());
    }
}
