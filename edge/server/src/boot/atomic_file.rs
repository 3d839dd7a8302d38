//! Reads and atomically replaces small files in a data directory.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::path::Path;

/// Largest file that [`read`] accepts.
const BYTES_MAX: u64 = 4096;

/// Reads a file. Returns `None` if it does not exist.
pub(super) fn read(path: &Path) -> std::io::Result<Option<Vec<u8>>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut bytes = Vec::new();
    file.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(std::io::Error::new(ErrorKind::InvalidData, "file is too large"));
    }
    Ok(Some(bytes))
}

/// Replaces a file atomically and durably: write a temporary file, fsync, rename, fsync the directory.
pub(super) fn replace(dir: &Path, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    let temp_path = dir.join(format!("{name}.new"));
    let mut file = File::options().write(true).create(true).truncate(false).open(&temp_path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    std::fs::rename(&temp_path, dir.join(name))?;
    File::open(dir)?.sync_all()
}

/// Preallocates the temporary file so that the next [`replace`] succeeds on a full volume. Best effort.
pub(super) fn reserve_space(dir: &Path, name: &str) {
    drop(std::fs::write(dir.join(format!("{name}.new")), [0]));
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn replace_is_atomic_and_read_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        assert_eq!(read(&path).unwrap(), None);
        replace(dir.path(), "f", b"one").unwrap();
        replace(dir.path(), "f", b"two").unwrap();
        assert_eq!(read(&path).unwrap().unwrap(), b"two");
        assert!(!dir.path().join("f.new").exists());
        std::fs::write(&path, vec![0; 5000]).unwrap();
        assert!(read(&path).is_err());
        assert!(replace(&dir.path().join("none"), "f", b"").is_err());
    }
}
