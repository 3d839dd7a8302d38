//! A directory as a location. Every function blocks.
//!
//! `object_store`'s local store does not fit: it recreates a missing root, lists in no order, and leaves the
//! temporary files of killed writers behind.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use archive::{ErrorKind, LIST_PAGE_MAX, Reply, Request, StoreError};
use bytes::Bytes;

use crate::{denied, unavailable};

/// A location has one of these, unlike the mount point of a missing volume.
const MARKERS: [&str; 3] = ["objects", "manifests", archive::manifest::OBSOLETE_DIRECTORY];
const TEMPORARY: &str = ".incoming";
/// Far beyond any request's deadline.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// The paths that one scan keeps for later pages: about 20 MB.
const SCAN_MAX: usize = 250 * LIST_PAGE_MAX;
/// `EIO`, `EBADMSG` and `EUCLEAN`: how Linux reports a bad sector or a failed checksum of the file system.
const MEDIA_ERRORS: [i32; 3] = [5, 74, 117];

#[derive(Debug)]
pub(crate) struct Directory {
    root: PathBuf,
    scan: Mutex<Scan>,
}

/// The rest of the latest listing, so that its next page need not read the whole directory again.
#[derive(Debug, Default)]
struct Scan {
    directory: String,
    after: String,
    paths: BTreeSet<String>,
}

impl Directory {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root, scan: Mutex::default() }
    }

    pub(crate) fn create(&self) -> Result<(), StoreError> {
        if self.check_mounted().is_ok() {
            return Ok(());
        }
        let marker = std::path::absolute(self.root.join(MARKERS[0]));
        marker.and_then(|marker| create_below(Path::new("/"), &marker)).map_err(|error| convert(&error))
    }

    pub(crate) fn check_outside(&self, data_dirs: &[PathBuf]) -> Result<(), StoreError> {
        if self.root.is_relative() {
            return Err(denied("a directory needs an absolute path"));
        }
        let root = self.root.canonicalize();
        let root =
            root.map_err(|error| unavailable(format!("{error}; create or mount the directory first")))?;
        match data_dirs.iter().find(|dir| dir.canonicalize().is_ok_and(|dir| root.starts_with(dir))) {
            Some(dir) => Err(denied(format!("it would be lost with the data directory {}", dir.display()))),
            None => Ok(()),
        }
    }

    pub(crate) fn perform(&self, request: &Request) -> Result<Reply, StoreError> {
        self.check_mounted()?;
        let result = match request {
            Request::Put { path, data } => self.put(&self.root.join(path), data).map(|()| Reply::Done),
            Request::Get { path, range } => get(&self.root.join(path), range).map(Reply::Data),
            Request::List { directory, after } => {
                self.list(directory.trim_end_matches('/'), after.as_deref().unwrap_or("")).map(Reply::Listed)
            }
            Request::Delete { path } => {
                let path = self.root.join(path);
                if_present(fs::remove_file(&path).and_then(|()| sync_parent(&path))).map(|_| Reply::Done)
            }
        };
        self.check_mounted()?;
        result.map_err(|error| {
            let is_damage = error.raw_os_error().is_some_and(|code| MEDIA_ERRORS.contains(&code));
            let kind = match (request, error.kind()) {
                (Request::Put { .. }, io::ErrorKind::AlreadyExists) => ErrorKind::Exists,
                (Request::Get { .. }, io::ErrorKind::NotFound) => ErrorKind::NotFound,
                (Request::Get { .. }, kind) if is_damage || kind == io::ErrorKind::UnexpectedEof => {
                    ErrorKind::Corrupt
                }
                _ => return convert(&error),
            };
            StoreError::new(kind, error.to_string())
        })
    }

    /// Whether the directory was never set up, or its volume is not mounted.
    pub(crate) fn is_blank(&self) -> Result<bool, StoreError> {
        for marker in MARKERS {
            if self.root.join(marker).try_exists().map_err(|error| convert(&error))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn check_mounted(&self) -> Result<(), StoreError> {
        if self.is_blank()? {
            return Err(unavailable("the directory is missing or has no backup; is its volume mounted?"));
        }
        Ok(())
    }

    fn put(&self, path: &Path, data: &[Bytes]) -> io::Result<()> {
        let temporary = self.root.join(TEMPORARY);
        create_below(&self.root, &temporary)?;
        let mut file = tempfile::Builder::new()
            .permissions(fs::Permissions::from_mode(0o666))
            .tempfile_in(&temporary)?;
        // The file server's clock, which may differ from this node's.
        let now = file.as_file().metadata()?.modified()?;
        for other in fs::read_dir(&temporary)?.flatten() {
            let age = other.metadata().ok().and_then(|other| now.duration_since(other.modified().ok()?).ok());
            if age > Some(ABANDONED_AFTER) {
                drop(fs::remove_file(other.path()));
            }
        }
        let mut writer = io::BufWriter::with_capacity(256 << 10, file.as_file_mut());
        data.iter().try_for_each(|part| writer.write_all(part))?;
        writer.into_inner()?.sync_all()?;
        // The verification that follows an upload should read the device.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        let parent = path.parent().unwrap_or(&self.root);
        create_below(&self.root, parent)?;
        let named = file.persist_noclobber(path);
        // Also if the object or its directory existed: their creator may have died before its fsync.
        path.ancestors().take_while(|entry| *entry != self.root).try_for_each(sync_parent)?;
        named.map(drop).map_err(|failed| failed.error)
    }

    fn list(&self, directory: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let mut saved = self.scan.lock().unwrap_or_else(PoisonError::into_inner);
        let mut scan = std::mem::take(&mut *saved);
        if scan.directory != directory || scan.after != after {
            scan = Scan { directory: directory.to_owned(), after: after.to_owned(), paths: BTreeSet::new() };
        }
        // Only a fresh scan may end a listing, or it could miss the newest manifest.
        let mut page = Vec::new();
        let mut is_complete = false;
        while page.len() < LIST_PAGE_MAX {
            if let Some(path) = scan.paths.pop_first() {
                page.extend(
                    if_present(self.root.join(&path).metadata())?.map(|file| (path.clone(), file.len())),
                );
                scan.after = path;
            } else if is_complete {
                break;
            } else {
                self.walk(Path::new(directory), &mut scan)?;
                is_complete = scan.paths.len() < SCAN_MAX;
            }
        }
        *saved = scan;
        Ok(page)
    }

    fn walk(&self, directory: &Path, scan: &mut Scan) -> io::Result<()> {
        for entry in if_present(fs::read_dir(self.root.join(directory)))?.into_iter().flatten() {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            if if_present(entry.file_type())?.is_some_and(|kind| kind.is_dir()) {
                if path != Path::new(TEMPORARY) {
                    self.walk(&path, scan)?;
                }
            } else if let Some(path) = path.to_str().filter(|path| **path > *scan.after) {
                scan.paths.insert(path.to_owned());
                if scan.paths.len() > SCAN_MAX {
                    scan.paths.pop_last();
                }
            }
        }
        Ok(())
    }
}

fn get(path: &Path, range: &Range<u64>) -> io::Result<Bytes> {
    let file = File::open(path)?;
    let length = file.metadata()?.len().min(range.end).saturating_sub(range.start);
    if length == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut data = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact_at(&mut data, range.start)?;
    Ok(data.into())
}

/// Durably creates `directory` and its parents, but never `root`.
fn create_below(root: &Path, directory: &Path) -> io::Result<()> {
    if directory == root || directory.try_exists()? {
        return Ok(());
    }
    create_below(root, directory.parent().unwrap_or(root))?;
    // Records and password hashes are for the owner only.
    match fs::DirBuilder::new().mode(0o700).create(directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => sync_parent(directory),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn convert(error: &io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => denied(error.to_string()),
        _ => unavailable(error.to_string()),
    }
}
