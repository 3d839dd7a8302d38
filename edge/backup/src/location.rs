//! The directory or bucket that holds backups.
//!
//! ```text
//! backups/ID                                      a manifest
//! data/CLUSTER/SEGMENT-OPENED/START-END-BYTES     batches, shared by all backups that contain them
//! ```

use std::collections::BTreeMap;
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
use types::SegmentId;

use crate::manifest::{Chunk, Manifest, Summary};
use crate::{Error, Result};

const S3_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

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
        let mut ids: Vec<_> = names.filter(|name| name.ends_with('Z')).map(str::to_owned).collect();
        ids.sort();
        Ok(ids)
    }

    /// Reads a backup's totals from its manifest, without checking its data.
    pub async fn summary(&self, id: &str) -> Result<Summary> {
        Ok(self.manifest(id).await?.summary())
    }

    /// Loads the backup `id`. The default is the first one that began after `time`, or else the latest.
    pub(crate) async fn choose(&self, id: Option<&str>, time: Option<SystemTime>) -> Result<Manifest> {
        let ids = self.ids().await?;
        let found = match id {
            Some(id) => ids.iter().find(|known| *known == id),
            None => time.map(id_at).and_then(|time| ids.iter().find(|id| **id > time)).or(ids.last()),
        };
        let wanted = id.unwrap_or("that was finished");
        self.manifest(found.ok_or_else(|| Error::NotFound(format!("{} has no backup {wanted}", self.name)))?)
            .await
    }

    pub(crate) async fn manifest(&self, id: &str) -> Result<Manifest> {
        let path = format!("backups/{id}");
        Manifest::decode(&self.get(&path, None).await?).map_err(|problem| damaged(&path, problem))
    }

    pub(crate) async fn put_manifest(&self, manifest: &Manifest) -> Result<()> {
        self.put(&format!("backups/{}", manifest.id), manifest.encode().into()).await
    }

    /// A cluster's data objects by directory, without those of the wrong size.
    pub(crate) async fn chunks(&self, cluster: &str) -> Result<BTreeMap<String, Vec<Chunk>>> {
        let mut objects = self.store.list(Some(&format!("data/{cluster}").into()));
        let mut chunks = BTreeMap::<_, Vec<_>>::new();
        while let Some(object) = objects.try_next().await? {
            if let Some((dir, chunk)) = Chunk::parse(object.location.as_ref())
                && chunk.bytes == object.size
            {
                chunks.entry(dir.to_owned()).or_default().push(chunk);
            }
        }
        Ok(chunks)
    }

    /// Reads a data object and checks all of it. The batches are slices of the returned bytes.
    pub(crate) async fn read(
        &self,
        segment: SegmentId,
        dir: &str,
        chunk: Chunk,
    ) -> Result<(Bytes, Vec<Batch>)> {
        let path = chunk.path(dir);
        let frames = self.get(&path, Some(chunk.bytes)).await?;
        let batches = portable::decode(frames.clone(), Seed::of(segment)).unwrap_or_default();
        let is_intact = batches.first().is_some_and(|first| first.header.base_offset.0 == chunk.start)
            && batches.last().is_some_and(|last| last.header.end_offset().0 == chunk.end);
        if is_intact { Ok((frames, batches)) } else { Err(damaged(&path, "is corrupt")) }
    }

    async fn get(&self, path: &str, size: Option<u64>) -> Result<Bytes> {
        match self.store.get(&path.into()).await {
            Err(object_store::Error::NotFound { .. }) => Err(damaged(path, "is missing")),
            Ok(object) if size.is_some_and(|size| size != object.meta.size) => {
                Err(damaged(path, "has the wrong size"))
            }
            object => Ok(object?.bytes().await?),
        }
    }

    /// Writes an object atomically and durably.
    pub(crate) async fn put(&self, path: &str, payload: PutPayload) -> Result<()> {
        Ok(self.store.put(&path.into(), payload).await.map(drop)?)
    }
}

fn damaged(path: &str, problem: &str) -> Error {
    Error::Damaged(vec![format!("{path} {problem}")])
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
