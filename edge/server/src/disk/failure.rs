//! Maps OS errors to the error kinds of the disk contract.

use std::fmt::Display;

use rustix::io::Errno;
use storage::disk::ErrorKind;
pub(super) use storage::disk::scheduler::Failure;

/// Describes a failed system call on `subject`.
pub(super) fn from_errno(subject: impl Display, errno: Errno) -> Failure {
    from_io(subject, &errno.into())
}

/// Describes a failed standard library call on `subject`.
pub(super) fn from_io(subject: impl Display, error: &std::io::Error) -> Failure {
    Failure::new(Errno::from_io_error(error).map_or(ErrorKind::Other, kind), format!("{subject}: {error}"))
}

fn kind(errno: Errno) -> ErrorKind {
    match errno {
        Errno::NOSPC | Errno::DQUOT => ErrorKind::Full,
        Errno::ROFS => ErrorKind::ReadOnly,
        Errno::IO => ErrorKind::Io,
        Errno::NOENT => ErrorKind::NotFound,
        Errno::EXIST => ErrorKind::Exists,
        Errno::NOTEMPTY => ErrorKind::NotEmpty,
        _ => ErrorKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errno_maps_to_error_kind() {
        for (errno, expected) in [
            (Errno::NOSPC, ErrorKind::Full),
            (Errno::DQUOT, ErrorKind::Full),
            (Errno::ROFS, ErrorKind::ReadOnly),
            (Errno::IO, ErrorKind::Io),
            (Errno::NOENT, ErrorKind::NotFound),
            (Errno::EXIST, ErrorKind::Exists),
            (Errno::NOTEMPTY, ErrorKind::NotEmpty),
            (Errno::ACCESS, ErrorKind::Other),
            (Errno::MFILE, ErrorKind::Other),
            (Errno::LOOP, ErrorKind::Other),
        ] {
            let error = from_errno("d/f at 7", errno).in_step(3);
            assert_eq!((error.kind, error.step), (expected, 3), "{errno:?}");
            assert!(error.detail.starts_with("d/f at 7: "), "{error}");
        }
    }
}
