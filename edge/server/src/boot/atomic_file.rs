//! Reads and atomically replaces small files in a data directory.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Largest file that [`read`] accepts.
const BYTES_MAX: u64 = 4096;

/// Reads a file. Returns `None` if it does not exist.
pub(crate) fn read(path: &Path) -> std::io::Result<Option<Vec<u8>>> {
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

/// Flips the one bit that makes a checksummed file valid, and returns its byte position.
///
/// Trying every bit also works for checksums that are stored as text. In a file of [`BYTES_MAX`], larger
/// damage passes a CRC-32 this way with a probability of 2^-17.
pub(super) fn correct(bytes: &mut [u8], is_valid: impl Fn(&[u8]) -> bool) -> Option<usize> {
    if is_valid(bytes) {
        return None;
    }
    for bit in 0..bytes.len() * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        if is_valid(bytes) {
            return Some(bit / 8);
        }
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    None
}

/// Like [`read`], but corrects one flipped bit, in the file too. The directory must be locked.
pub(super) fn read_correcting(
    path: &Path,
    is_valid: impl Fn(&[u8]) -> bool,
) -> std::io::Result<Option<Vec<u8>>> {
    let Some(mut bytes) = read(path)? else { return Ok(None) };
    if let Some(position) = correct(&mut bytes, is_valid) {
        // In place, which works on a full volume.
        let file = File::options().write(true).open(path)?;
        file.write_all_at(&bytes[position..=position], position as u64)?;
        file.sync_all()?;
        tracing::warn!(path = %path.display(), position, "corrected a flipped bit; check the disk");
    }
    Ok(Some(bytes))
}

/// Replaces a file atomically and durably: write a temporary file, fsync, rename, fsync the directory.
pub(super) fn replace(dir: &Path, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    replace_with_mode(dir, name, bytes, 0o666)
}

/// Like [`replace`], for a file that only its owner may read.
pub(crate) fn replace_private(dir: &Path, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    replace_with_mode(dir, name, bytes, 0o600)
}

fn replace_with_mode(dir: &Path, name: &str, bytes: &[u8], mode: u32) -> std::io::Result<()> {
    let temp_path = dir.join(format!("{name}.new"));
    let mut file = File::options().write(true).create(true).truncate(false).mode(mode).open(&temp_path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    std::fs::rename(&temp_path, dir.join(name))?;
    File::open(dir)?.sync_all()
}

/// Removes a file durably.
pub(crate) fn remove(path: &Path) -> std::io::Result<()> {
    std::fs::remove_file(path)?;
    path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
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
