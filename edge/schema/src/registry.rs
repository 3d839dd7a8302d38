//! Fetches schemas and their references. It contacts only the configured URL, and uses no redirect or proxy.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use reqwest::{Response, StatusCode, Url};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::cache::Key;
use crate::limits::{
    LOOKUP_TIMEOUT, REFERENCES_MAX, REQUEST_TIMEOUT, REQUESTS_MAX, SCHEMA_BYTES_MAX, check_name,
};
use crate::{Error, Format, Owners, Result, SchemaId, Source, invalid};

/// The registry's own error codes add two digits to the HTTP status.
const SPECIFIC_CODE_MIN: u32 = 40_000;

/// How to reach a registry.
#[derive(Clone, Copy, Default)]
pub struct Settings<'a> {
    pub url: &'a str,
    /// For basic authentication.
    pub user: Option<&'a str>,
    pub password: Option<&'a str>,
    /// PEM certificates to trust instead of the system's.
    pub ca_file: Option<&'a Path>,
}

/// The setting that is wrong. The text follows the setting's name in a sentence.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("must be one http:// or https:// URL, without a login or a query")]
    Url,
    #[error("needs a user")]
    Password,
    #[error("{0}")]
    CaFile(String),
}

/// A client for a registry.
#[derive(Clone)]
pub struct Registry {
    http: reqwest::Client,
    url: Url,
    user: Option<String>,
    password: Option<String>,
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").field("url", &self.url.as_str()).finish_non_exhaustive()
    }
}

impl Registry {
    /// Reads the CA certificates, but does not contact the registry.
    pub fn new(settings: Settings<'_>) -> Result<Self, SettingsError> {
        let url = Url::parse(settings.url).map_err(|_| SettingsError::Url)?;
        if !["http", "https"].contains(&url.scheme()) || settings.url.contains(['@', '?', '#', ',']) {
            return Err(SettingsError::Url);
        }
        if settings.password.is_some() && settings.user.is_none() {
            return Err(SettingsError::Password);
        }
        let tls =
            ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()
                .expect("the provider supports the default versions")
                .with_root_certificates(roots(&url, settings.ca_file).map_err(SettingsError::CaFile)?)
                .with_no_client_auth();
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .user_agent("malachi")
            .timeout(REQUEST_TIMEOUT)
            .pool_max_idle_per_host(REQUESTS_MAX)
            // Lookups come in bursts, and a connection that is kept for longer may have been dropped.
            .pool_idle_timeout(REQUEST_TIMEOUT)
            .build()
            .expect("reqwest uses our version of rustls");
        let user = settings.user.map(str::to_owned);
        Ok(Self { http, url, user, password: settings.password.map(str::to_owned) })
    }

    /// Whether the registry answers and accepts the login.
    pub async fn check(&self) -> Result<()> {
        match self.get(self.url_of(&["subjects"])).await?.status() {
            StatusCode::OK => Ok(()),
            status => Err(unexpected(status)),
        }
    }

    pub(crate) async fn fetch(&self, key: &Key) -> Result<Source> {
        let fetch = Fetch { registry: self, source: Source::default(), indexes: BTreeMap::new(), bytes: 0 };
        let too_slow =
            |_| Error::Unavailable(format!("the references take over {LOOKUP_TIMEOUT:?} to fetch"));
        timeout(LOOKUP_TIMEOUT, fetch.run(key)).await.map_err(too_slow)?
    }

    pub(crate) async fn fetch_owners(&self, id: SchemaId, subject: &str) -> Result<Owners> {
        let too_slow = |_| Error::Unavailable(format!("the subjects take over {LOOKUP_TIMEOUT:?} to fetch"));
        timeout(LOOKUP_TIMEOUT, self.list_owners(id, subject)).await.map_err(too_slow)?
    }

    async fn list_owners(&self, id: SchemaId, subject: &str) -> Result<Owners> {
        check_id(id)?;
        let what = format!("schema {id}");
        let versions_of = |number: String| {
            let mut url = self.url_of(&["schemas", "ids", &number, "versions"]);
            url.set_query(Some("deleted=true"));
            url
        };
        let mut bytes = 0;
        let mut versions: Vec<SubjectVersion> = Vec::new();
        if matches!(id, SchemaId::Number(_)) {
            let response = self.get_for_subject(versions_of(id.to_string()), Some(subject)).await?;
            versions = self.parse(response, &what, &mut bytes).await?;
        } else {
            let response = self.get(self.url_of(&["schemas", "guids", &id.to_string(), "ids"])).await?;
            let numbers: Vec<ContextId> = self.parse(response, &what, &mut bytes).await?;
            for ContextId { context, id } in numbers.into_iter().take(REFERENCES_MAX) {
                let mut url = versions_of(id.to_string());
                url.query_pairs_mut()
                    .append_pair("subject", &format!(":.{}:", context.trim_start_matches('.')));
                let response = self.get(url).await?;
                let found: Vec<SubjectVersion> = self.parse(response, &what, &mut bytes).await?;
                versions.extend(found);
            }
        }
        let mut owners = Owners::default();
        for version in &versions {
            owners.add_subject(&version.subject);
        }
        Ok(owners)
    }

    /// `bytes` counts the responses of one lookup.
    async fn parse<T: DeserializeOwned>(
        &self,
        mut response: Response,
        what: &str,
        bytes: &mut usize,
    ) -> Result<T> {
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY => {
                self.confirm_absence(response).await?;
                return Err(invalid(format!("the registry has no {what}")));
            }
            status => return Err(unexpected(status)),
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(unavailable)? {
            *bytes += chunk.len();
            if *bytes > SCHEMA_BYTES_MAX {
                return Err(invalid(format!("the schema is larger than {} MiB", SCHEMA_BYTES_MAX >> 20)));
            }
            body.extend_from_slice(&chunk);
        }
        serde_json::from_slice(&body).map_err(|error| {
            if error.is_data() {
                return invalid(format!("the registry's {what} cannot be used: {error}"));
            }
            // A proxy's error page, for example.
            Error::Unavailable("its answer is not JSON".to_owned())
        })
    }

    /// A wrong URL, or a proxy without its backend, also answers 404. That must not pass for an unknown schema,
    /// or a group would commit every record undecoded.
    async fn confirm_absence(&self, mut refusal: Response) -> Result<()> {
        let body = refusal.chunk().await.map_err(unavailable)?.unwrap_or_default();
        drop(refusal);
        if serde_json::from_slice::<Refusal>(&body).is_ok_and(|it| it.error_code >= SPECIFIC_CODE_MIN) {
            return Ok(());
        }
        match self.get(self.url_of(&["subjects"])).await?.status() {
            // A login may be allowed to read schemas, but not to list subjects.
            StatusCode::OK | StatusCode::FORBIDDEN => Ok(()),
            status => Err(unexpected(status)),
        }
    }

    /// Escapes each segment, because a subject may contain a slash.
    fn url_of(&self, segments: &[&str]) -> Url {
        let mut url = self.url.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().extend(segments);
        url
    }

    /// The subject need not exist, as for a dead letter or another naming strategy. Confluent's registry then answers
    /// from its default context, and others do so only if they are asked without a subject.
    async fn get_for_subject(&self, url: Url, subject: Option<&str>) -> Result<Response> {
        if let Some(subject) = subject {
            let mut url = url.clone();
            url.query_pairs_mut().append_pair("subject", subject);
            let response = self.get(url).await?;
            if ![StatusCode::NOT_FOUND, StatusCode::FORBIDDEN].contains(&response.status()) {
                return Ok(response);
            }
        }
        self.get(url).await
    }

    async fn get(&self, url: Url) -> Result<Response> {
        let mut request = self.http.get(url);
        if let Some(user) = &self.user {
            request = request.basic_auth(user, self.password.as_ref());
        }
        request.send().await.map_err(unavailable)
    }
}

fn roots(url: &Url, ca_file: Option<&Path>) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    let certificates = match (url.scheme(), ca_file) {
        ("http", None) => return Ok(roots),
        ("http", Some(_)) => return Err("needs an https:// URL".to_owned()),
        (_, None) => rustls_native_certs::load_native_certs().certs,
        (_, Some(path)) if !path.is_file() => return Err("is not a file".to_owned()),
        (_, Some(path)) => File::open(path)
            .and_then(types::text::read_bytes)
            .map_err(rustls::pki_types::pem::Error::Io)
            .and_then(|text| CertificateDer::pem_slice_iter(&text).collect())
            .map_err(|error| format!("cannot be read: {error}"))?,
    };
    roots.add_parsable_certificates(certificates);
    match ca_file {
        _ if !roots.is_empty() => Ok(roots),
        Some(_) => Err("has no PEM certificate".to_owned()),
        None => Err("is required, because the system has no CA certificates".to_owned()),
    }
}

/// Binary data can look like a negative id, at which a registry may fail as if it were down.
fn check_id(id: SchemaId) -> Result<()> {
    if matches!(id, SchemaId::Number(number) if number.cast_signed() < 0) {
        return Err(invalid(format!("no registry has a schema {id}")));
    }
    Ok(())
}

fn unexpected(status: StatusCode) -> Error {
    Error::Unavailable(format!("it answered {status}"))
}

/// Gives the innermost cause. Any consumer may see it, so it omits the URL.
fn unavailable(error: reqwest::Error) -> Error {
    let mut cause: &dyn std::error::Error = &error.without_url();
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    Error::Unavailable(types::certificate::explain(&cause))
}

#[derive(Deserialize)]
struct Refusal {
    error_code: u32,
}

#[derive(Deserialize)]
struct SubjectVersion {
    subject: String,
}

/// The number that a GUID has in one context.
#[derive(Deserialize)]
struct ContextId {
    context: String,
    id: u32,
}

/// A response of the registry.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    subject: Option<String>,
    schema: String,
    schema_type: Option<Format>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

/// The requests for one schema.
struct Fetch<'a> {
    registry: &'a Registry,
    source: Source,
    /// Where `source` has each subject and version. `None` while its own references are being fetched.
    indexes: BTreeMap<(String, i32), Option<usize>>,
    bytes: usize,
}

/// A reference whose own references are being fetched.
struct Open {
    reference: Reference,
    document: Document,
}

impl Fetch<'_> {
    async fn run(mut self, key: &Key) -> Result<Source> {
        let id = key.id;
        check_id(id)?;
        let collection = if matches!(id, SchemaId::Guid(_)) { "guids" } else { "ids" };
        let url = self.registry.url_of(&["schemas", collection, &id.to_string()]);
        let response = self.registry.get_for_subject(url, key.subject.as_deref()).await?;
        let mut root = self.document(response, &format!("schema {id}")).await?;
        let format = root.schema_type.unwrap_or_default();
        if format != Format::Json {
            self.add_references(&mut root).await?;
        }
        Ok(Source { format, text: root.schema, ..self.source })
    }

    /// Goes depth first, so that each reference is added after its own.
    async fn add_references(&mut self, root: &mut Document) -> Result<()> {
        let mut path: Vec<Open> = Vec::new();
        loop {
            let current = path.last_mut().map_or(&mut *root, |open| &mut open.document);
            if let Some(reference) = current.references.as_mut().and_then(Vec::pop) {
                path.extend(self.open(reference).await?);
                continue;
            }
            let Some(Open { reference, document }) = path.pop() else { return Ok(()) };
            let index = self.source.references.len();
            self.source.references.push(document.schema);
            self.source.names.insert(reference.name, index);
            self.indexes.insert((reference.subject, reference.version), Some(index));
        }
    }

    /// Returns `None` for a reference that has been added before.
    async fn open(&mut self, reference: Reference) -> Result<Option<Open>> {
        let Reference { subject, version, .. } = &reference;
        check_name(subject.len())?;
        let key = (subject.clone(), *version);
        if let Some(index) = self.indexes.get(&key) {
            let index = index.ok_or_else(|| invalid(format!("the references of {subject} form a cycle")))?;
            self.source.names.insert(reference.name, index);
            return Ok(None);
        }
        if self.indexes.len() == REFERENCES_MAX {
            return Err(invalid(format!("the schema has more than {REFERENCES_MAX} references")));
        }
        self.indexes.insert(key, None);
        let mut url = self.registry.url_of(&["subjects", subject, "versions", &version.to_string()]);
        // Records outlive the soft deletion of their schemas.
        url.set_query(Some("deleted=true"));
        let response = self.registry.get(url).await?;
        let document =
            self.document(response, &format!("version {version} of the subject {subject}")).await?;
        Ok(Some(Open { reference, document }))
    }

    async fn document(&mut self, response: Response, what: &str) -> Result<Document> {
        let mut document: Document = self.registry.parse(response, what, &mut self.bytes).await?;
        // A registry keeps the file that it was given, with its byte-order mark.
        document.schema =
            types::text::read(document.schema.as_bytes()).map_err(|error| invalid(error.to_string()))?;
        let references = document.references.get_or_insert_default();
        // They are taken from the end.
        references.reverse();
        if let Some(context) = document.subject.as_deref().and_then(context_of) {
            check_name(context.len())?;
            for reference in references.iter_mut().filter(|it| context_of(&it.subject).is_none()) {
                reference.subject.insert_str(0, context);
            }
        }
        Ok(document)
    }
}

/// The `:.name:` with which a subject names its context. A reference without one stays in that of its schema.
pub(crate) fn context_of(subject: &str) -> Option<&str> {
    let (_, rest) = subject.strip_prefix(":.")?.split_once(':')?;
    subject.strip_suffix(rest)
}
