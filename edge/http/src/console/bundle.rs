//! The console's static files, from the binary or from `MALACHI_CONSOLE_DIR`.
//!
//! Files are read and hashed once, at startup, and served from memory. A request therefore never opens a
//! file, and a body always matches its ETag.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use sha2::{Digest, Sha256};

/// The web console's files: each path relative to the root of the bundle, with its content.
pub type EmbeddedFiles = &'static [(&'static str, &'static [u8])];

const INDEX: &str = "index.html";
/// Limits the memory used if `MALACHI_CONSOLE_DIR` names the wrong directory.
const BUNDLE_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// A set of files that includes `index.html`.
pub(super) struct Bundle {
    /// Empty for an embedded bundle.
    root: PathBuf,
    files: HashMap<String, File>,
}

struct File {
    content: Bytes,
    etag: String,
    /// The state on disk at startup; `None` if embedded.
    metadata: Option<Metadata>,
}

impl File {
    fn new(content: Bytes, metadata: Option<Metadata>) -> Self {
        Self { etag: format!("\"{}\"", URL_SAFE_NO_PAD.encode(Sha256::digest(&content))), content, metadata }
    }
}

impl Bundle {
    pub(super) fn embedded(files: EmbeddedFiles) -> io::Result<Self> {
        let files = files.iter().map(|&(name, content)| (name.to_owned(), File::new(content.into(), None)));
        Self::new(PathBuf::new(), files.collect())
    }

    /// Reads the regular files below `root`, skipping symbolic links.
    pub(super) fn read(root: &Path) -> io::Result<Self> {
        let mut files = HashMap::new();
        let mut bytes = 0;
        let mut pending = vec![String::new()];
        while let Some(prefix) = pending.pop() {
            for entry in fs::read_dir(root.join(&prefix))? {
                let entry = entry?;
                let name = format!("{prefix}{}", entry.file_name().display());
                let metadata = entry.metadata()?;
                bytes += metadata.len();
                if bytes > BUNDLE_BYTES_MAX {
                    return Err(io::Error::other(format!("larger than {BUNDLE_BYTES_MAX} bytes")));
                } else if metadata.is_dir() {
                    pending.push(name + "/");
                } else if metadata.is_file() {
                    files.insert(name, File::new(fs::read(entry.path())?.into(), Some(metadata)));
                }
            }
        }
        Self::new(root.to_owned(), files)
    }

    fn new(root: PathBuf, files: HashMap<String, File>) -> io::Result<Self> {
        if files.contains_key(INDEX) {
            Ok(Self { root, files })
        } else {
            Err(io::Error::other("no index.html"))
        }
    }

    /// Replaces text in `index.html`, which is how settings reach the application.
    pub(super) fn replace_in_index(&mut self, from: &str, to: &str) {
        let index = self.files.get_mut(INDEX).expect("a bundle has an index");
        let html = String::from_utf8_lossy(&index.content).replace(from, to);
        *index = File::new(html.into(), index.metadata.take());
    }

    /// Responds to a GET, or returns `None` if there is no such file.
    pub(super) fn respond(&self, path: &str, headers: &HeaderMap) -> Option<Response> {
        let (name, file) = self.find(path).or_else(|| {
            // Names in the address bar may contain dots, as in `/topics/pay.v1`.
            let is_navigation = headers.get(header::ACCEPT)?.as_bytes().starts_with(b"text/html");
            self.find("/").filter(|_| is_navigation && path.starts_with("/topics/"))
        })?;
        if file.metadata.as_ref().is_some_and(|original| !self.is_unchanged(name, original)) {
            return None;
        }
        let caching = if is_immutable(name) { "public, max-age=31536000, immutable" } else { "no-cache" };
        let validators = [(header::ETAG, file.etag.as_str()), (header::CACHE_CONTROL, caching)];
        let lists = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|list| list.to_str().ok());
        let mut tags = lists.flat_map(|list| list.split(',')).map(|tag| tag.trim().trim_start_matches("W/"));
        if tags.any(|tag| tag == "*" || tag == file.etag) {
            return Some((StatusCode::NOT_MODIFIED, validators).into_response());
        }
        let mime = mime_guess::from_path(name).first_or_octet_stream();
        let charset = if mime.type_() == "text" { "; charset=utf-8" } else { "" };
        let content_type = [(header::CONTENT_TYPE, format!("{mime}{charset}"))];
        Some((validators, content_type, file.content.clone()).into_response())
    }

    /// A path that does not look like a file is a page of the application, and gets `index.html`.
    fn find(&self, path: &str) -> Option<(&String, &File)> {
        let name = percent_encoding::percent_decode_str(path.strip_prefix('/')?).decode_utf8().ok()?;
        let is_page = !name.rsplit('/').next()?.contains('.') && name.split('/').all(|part| part != "..");
        self.files.get_key_value(&*name).or_else(|| self.files.get_key_value(INDEX).filter(|_| is_page))
    }

    /// Whether the file is still the one read at startup. One that was replaced or removed is withdrawn.
    fn is_unchanged(&self, name: &str, original: &Metadata) -> bool {
        let identity = |file: &Metadata| (file.dev(), file.ino(), file.len(), file.modified().ok());
        let has_link = name.match_indices('/').any(|(end, _)| self.root.join(&name[..end]).is_symlink());
        !has_link
            && fs::symlink_metadata(self.root.join(name))
                .is_ok_and(|now| identity(&now) == identity(original))
    }
}

/// Whether the name contains a build hash, so that its content can never change.
fn is_immutable(name: &str) -> bool {
    let stem = name.strip_prefix("assets/").and_then(|name| Path::new(name).file_stem()?.to_str());
    stem.and_then(|stem| stem.rsplit_once(['-', '.'])).is_some_and(|(_, hash)| {
        hash.len() >= 8
            && hash.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && hash.bytes().any(|byte| byte.is_ascii_digit())
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_hashed_assets_are_immutable() {
        for name in ["assets/index-B3x_9aQz.js", "assets/fonts/a.12345678.woff2"] {
            assert!(is_immutable(name), "{name}");
        }
        for name in
            ["index-B3x_9aQz.js", "assets/app-settings.js", "assets/a-1234567.js", "assets/a-12345678/b"]
        {
            assert!(!is_immutable(name), "{name}");
        }
    }

    #[test]
    fn pages_get_the_index_and_traversal_gets_nothing() {
        let bundle = Bundle::embedded(&[(INDEX, b"shell"), ("a b.js", b"script")]).unwrap();
        let find = |path| bundle.find(path).map(|(name, _)| name.as_str());
        assert_eq!(["/", "/topics/a.b/records", "/a%20b.js"].map(find), [INDEX, INDEX, "a b.js"].map(Some));
        assert_eq!(["/b.js", "/../secret", "/%2e%2e%2fsecret", "/a/../index.html"].map(find), [None; 4]);
        assert!(Bundle::embedded(&[("a.js", b"")]).is_err());
    }

    #[test]
    fn symbolic_links_are_never_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::create_dir(path("assets")).unwrap();
        fs::write(path(INDEX), "shell").unwrap();
        fs::write(path("assets/a.js"), "script").unwrap();
        std::os::unix::fs::symlink(INDEX, path("link.html")).unwrap();
        let bundle = Bundle::read(dir.path()).unwrap();
        let serves = |path| bundle.respond(path, &HeaderMap::new()).is_some();
        assert!(serves("/assets/a.js") && !serves("/link.html"));
        fs::rename(path("assets"), path("moved")).unwrap();
        std::os::unix::fs::symlink("moved", path("assets")).unwrap();
        assert!(!serves("/assets/a.js"));
    }
}
