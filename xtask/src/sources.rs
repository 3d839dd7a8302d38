//! Lists the files of the source tree.

use std::path::{Path, PathBuf};

use crate::shell::{Result, command, output};
use crate::target_dir;

/// Every file that Git tracks or would offer to add, sorted, and relative to the root. It works without a
/// repository too, as in an unpacked archive.
pub(crate) fn files() -> Result<Vec<PathBuf>> {
    let root = std::env::current_dir()?;
    let target = target_dir()?;
    let mut git = command("git", "ls-files -z --cached --others --exclude-standard");
    if !Path::new(".git").exists() {
        // Git reads the `.gitignore` files only if it has a repository.
        let empty = format!("{target}/empty.git");
        output(command("git", "init --quiet --bare").arg(&empty))?;
        git.env("GIT_DIR", empty).env("GIT_WORK_TREE", &root);
    }
    let listing = output(&mut git)?;
    let is_source = |file: &PathBuf| file.is_file() && !root.join(file).starts_with(&target);
    let mut files: Vec<PathBuf> = listing.split('\0').map(PathBuf::from).filter(is_source).collect();
    files.sort();
    // During a merge, Git lists a file once for each side.
    files.dedup();
    Ok(files)
}
