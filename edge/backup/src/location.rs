//! The directory or bucket that holds backups.
//!
//! ```text
//! backups/ID                                      a manifest
//! backups/ID.copy                                 the same again
//! data/CLUSTER/SEGMENT-OPENED/START-END-BYTES     batches, shared by all backups that contain them
//! damaged/PATH                                    empty; the object PATH failed a verification
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirBuilderExt as _;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt as _, PutPayload, RetryConfig};
use storage::format::batch::{Batch, Seed};
use storage::format::portable;
use types::{Offset, SegmentId};

use crate::manifest::{Chunk, Manifest, Summary};
use crate::{Error, Result};

const S3_RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const MISSING: &str = "is missing";
const COPY_SUFFIX: &str = ".copy";
/// `EIO`, `EBADMSG` and `EUCLEAN`: how Linux reports a bad sector or a failed checksum of the file system.
const MEDIA_ERRORS: [i32; 3] = [5, 74, 117];

/// An object's content, or the end of a sentence that says what is wrong with it.
type Checked<T> = std::result::Result<T, &'static str>;

/// An open backup location.
#[derive(Debug)]
pub struct Location {
    name: String,
    store: Box<dyn ObjectStore>,
}

/// The id of a backup that begins at `time`. Ids sort by time.
pub(crate) fn id_at(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string().replace(['-', ':'], "")
}

impl Location {
    /// Opens a directory, or `s3://BUCKET/PREFIX` with the `AWS_*` environment variables. A missing directory is
    /// created if `for_writing` is set, and otherwise appears empty.
    pub fn open(name: &str, for_writing: bool) -> Result<Self> {
        let store = match name.split_once("://") {
            Some(("s3", rest)) => open_bucket(rest),
            Some(("file", dir)) => open_directory(dir.as_ref(), for_writing),
            None if name.to_lowercase().starts_with("s3:") => Err("expected s3://BUCKET/PREFIX".into()),
            None => open_directory(name.as_ref(), for_writing),
            Some(_) => Err("expected a directory or s3://BUCKET/PREFIX".into()),
        };
        let store = store.map_err(|error| Error::Location(format!("cannot use {name:?}: {error}")))?;
        Ok(Self { name: name.to_owned(), store })
    }

    /// The ids of the finished backups, oldest first.
    pub async fn ids(&self) -> Result<Vec<String>> {
        let objects = self.store.list_with_delimiter(Some(&"backups".into())).await?.objects;
        let names = objects.iter().filter_map(|object| object.location.filename());
        let names = names.map(|name| name.trim_end_matches(COPY_SUFFIX));
        let mut ids: Vec<_> = names.filter(|name| name.ends_with('Z')).map(str::to_owned).collect();
        ids.sort();
        ids.dedup();
        Ok(ids)
    }

    /// Reads a backup's totals from its manifest, without checking its data.
    pub async fn summary(&self, id: &str) -> Result<Summary> {
        Ok(self.manifest(id).await?.summary())
    }

    /// Finds the backup `id`. The default is the first one that began after `time`, or else the latest.
    pub(crate) async fn choose(&self, id: Option<&str>, time: Option<SystemTime>) -> Result<String> {
        let ids = self.ids().await?;
        let found = match id {
            Some(id) => ids.iter().find(|known| *known == id),
            None => time.map(id_at).and_then(|time| ids.iter().find(|id| **id > time)).or(ids.last()),
        };
        let wanted = id.unwrap_or("that was finished");
        found.cloned().ok_or_else(|| Error::NotFound(format!("{} has no backup {wanted}", self.name)))
    }

    /// Loads either copy of a manifest.
    pub(crate) async fn manifest(&self, id: &str) -> Result<Manifest> {
        let [path, copy] = manifest_paths(id);
        match self.manifest_at(&path).await? {
            Ok(manifest) => Ok(manifest),
            Err(problem) => {
                self.manifest_at(&copy).await?.map_err(|_| Error::Damaged(vec![format!("{path} {problem}")]))
            }
        }
    }

    /// The damaged copies of a manifest, each with its problem.
    pub(crate) async fn check_manifest(&self, id: &str) -> Result<Vec<(String, &'static str)>> {
        let mut damaged = Vec::new();
        for path in manifest_paths(id) {
            match self.manifest_at(&path).await? {
                // Release 0.2 wrote no copy.
                Err(MISSING) if path.ends_with(COPY_SUFFIX) => {}
                found => damaged.extend(found.err().map(|problem| (path, problem))),
            }
        }
        Ok(damaged)
    }

    async fn manifest_at(&self, path: &str) -> Result<Checked<Manifest>> {
        Ok(self.get(path, u64::MAX).await?.and_then(|bytes| Manifest::decode(&bytes)))
    }

    pub(crate) async fn put_manifest(&self, manifest: &Manifest) -> Result<()> {
        let ([path, copy], payload) = (manifest_paths(&manifest.id), PutPayload::from(manifest.encode()));
        self.put(&path, payload.clone()).await?;
        self.put(&copy, payload).await
    }

    /// The other copy of the manifest at `path`, if that is a manifest and the other copy is intact.
    pub(crate) async fn other_copy(&self, path: &str) -> Result<Option<Bytes>> {
        if !path.starts_with("backups/") {
            return Ok(None);
        }
        let other =
            path.strip_suffix(COPY_SUFFIX).map_or_else(|| format!("{path}{COPY_SUFFIX}"), str::to_owned);
        Ok(self.get(&other, u64::MAX).await?.ok().filter(|bytes| Manifest::decode(bytes).is_ok()))
    }

    /// A cluster's usable data objects by directory, and the paths of all objects that are known to be damaged.
    pub(crate) async fn inventory(
        &self,
        cluster: &str,
    ) -> Result<(BTreeMap<String, Vec<Chunk>>, BTreeSet<String>)> {
        let (mut chunks, mut damaged) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
        let mut marks = self.store.list(Some(&"damaged".into()));
        while let Some(mark) = marks.try_next().await? {
            damaged.extend(mark.location.as_ref().strip_prefix("damaged/").map(str::to_owned));
        }
        let mut objects = self.store.list(Some(&format!("data/{cluster}").into()));
        while let Some(object) = objects.try_next().await? {
            let path: &str = object.location.as_ref();
            let Some((dir, chunk)) = Chunk::parse(path) else { continue };
            if chunk.bytes == object.size && !damaged.contains(path) {
                chunks.entry(dir.to_owned()).or_default().push(chunk);
            } else {
                damaged.insert(path.to_owned());
            }
        }
        Ok((chunks, damaged))
    }

    /// Tells the next backup to replace an object. The object stays, because parts of it may be intact.
    pub(crate) async fn mark_damaged(&self, path: &str) -> Result<()> {
        self.put(&format!("damaged/{path}"), PutPayload::from_static(b"")).await
    }

    /// Overwrites a damaged object, which repairs every backup that contains it.
    pub(crate) async fn replace(&self, path: &str, payload: PutPayload) -> Result<()> {
        self.put(path, payload).await?;
        // The credentials may not allow deletions. A mark that stays only makes each backup repeat this.
        drop(self.store.delete(&format!("damaged/{path}").into()).await);
        Ok(())
    }

    /// Returns a data object's intact batches, and what is wrong with it, if anything.
    pub(crate) async fn read(
        &self,
        segment: SegmentId,
        dir: &str,
        chunk: Chunk,
    ) -> Result<(Vec<Batch>, Option<&'static str>)> {
        let frames = match self.get(&chunk.path(dir), chunk.bytes.saturating_mul(2)).await? {
            Ok(frames) => frames,
            Err(problem) => return Ok((Vec::new(), Some(problem))),
        };
        let batches = portable::salvage(&frames, Seed::of(segment), Offset(chunk.start)..Offset(chunk.end));
        let records: u64 = batches.iter().map(|batch| u64::from(batch.header.record_count)).sum();
        let wrong_size = (frames.len() as u64 != chunk.bytes).then_some("has the wrong size");
        Ok((batches, wrong_size.or((records != chunk.end - chunk.start).then_some("is corrupt"))))
    }

    /// Reads up to `bytes_max`. A failure that may be temporary or fixable is an error, never damage.
    async fn get(&self, path: &str, bytes_max: u64) -> Result<Checked<Bytes>> {
        let path = Path::from(path);
        let bytes = match self.store.get(&path).await {
            Ok(object) if object.meta.size > bytes_max => self.store.get_range(&path, 0..bytes_max).await,
            Ok(object) => object.bytes().await,
            Err(error) => Err(error),
        };
        match bytes {
            Err(object_store::Error::NotFound { .. }) => Ok(Err(MISSING)),
            Err(error) if is_media_error(&error) => Ok(Err("is unreadable")),
            bytes => Ok(Ok(bytes?)),
        }
    }

    /// Writes an object atomically and durably.
    pub(crate) async fn put(&self, path: &str, payload: PutPayload) -> Result<()> {
        Ok(self.store.put(&path.into(), payload).await.map(drop)?)
    }
}

fn manifest_paths(id: &str) -> [String; 2] {
    ["", COPY_SUFFIX].map(|suffix| format!("backups/{id}{suffix}"))
}

fn is_media_error(error: &object_store::Error) -> bool {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    let mut codes = causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>()?.raw_os_error());
    codes.any(|code| MEDIA_ERRORS.contains(&code))
}

type Opened = std::result::Result<Box<dyn ObjectStore>, Box<dyn std::error::Error>>;

fn open_bucket(path: &str) -> Opened {
    // This fails only if a provider is installed already.
    drop(rustls::crypto::ring::default_provider().install_default());
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    if bucket.is_empty() || !bucket.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
        return Err("invalid bucket name".into());
    }
    // `object_store` panics on a value that does not fit into a URL or a header.
    for name in [
        "ACCESS_KEY_ID",
        "SECRET_ACCESS_KEY",
        "SESSION_TOKEN",
        "REGION",
        "DEFAULT_REGION",
        "ENDPOINT",
        "ENDPOINT_URL",
        "ENDPOINT_URL_S3",
    ] {
        let is_valid = |c: char| match name {
            "SECRET_ACCESS_KEY" => !c.is_control(),
            "REGION" | "DEFAULT_REGION" => c.is_ascii_alphanumeric() || "._-".contains(c),
            _ => c.is_ascii_graphic(),
        };
        if std::env::var(format!("AWS_{name}")).is_ok_and(|value| !value.chars().all(is_valid)) {
            return Err(
                format!("AWS_{name} contains a space, a line break or another invalid character").into()
            );
        }
    }
    for variable in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
        if std::env::var(variable).is_ok_and(|url| !reqwest::Url::parse(&url).is_ok_and(|url| url.has_host()))
        {
            return Err(format!("{variable} must be an http:// or https:// URL").into());
        }
    }
    let retry = RetryConfig { retry_timeout: S3_RETRY_TIMEOUT, max_retries: 200, ..RetryConfig::default() };
    // Plain HTTP is used only for an endpoint that starts with `http://`.
    let builder =
        AmazonS3Builder::from_env().with_bucket_name(bucket).with_allow_http(true).with_retry(retry);
    Ok(Box::new(PrefixStore::new(builder.build()?, Path::parse(prefix)?)))
}

fn open_directory(dir: &std::path::Path, for_writing: bool) -> Opened {
    let dir = std::path::absolute(dir)?;
    if for_writing {
        // Records and password hashes are for the owner only.
        for name in ["backups", "data"] {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir.join(name))?;
        }
    } else if !dir.try_exists()? {
        return Ok(Box::new(InMemory::new()));
    }
    Ok(Box::new(LocalFileSystem::new_with_prefix(dir)?.with_fsync(true)))
}
