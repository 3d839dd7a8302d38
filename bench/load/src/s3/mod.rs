//! S3 on loopback, for tests, drills and benchmarks: [`Minio`], and a [`Proxy`] that injects faults.

pub mod http;
mod proxy;

use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub use proxy::{Counts, Fault, Proxy};

/// Both the access key and the secret key.
const KEY: &str = "loopback-only";
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The `AWS_*` variables for a server on `port`.
pub fn variables(port: u16) -> Vec<(String, String)> {
    let endpoint = format!("http://127.0.0.1:{port}");
    let pairs =
        [("AWS_ENDPOINT_URL", &*endpoint), ("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", KEY)];
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// A MinIO process. It is killed and its data is deleted on drop.
#[derive(Debug)]
pub struct Minio {
    pub port: u16,
    process: Child,
    _dir: tempfile::TempDir,
}

impl Minio {
    /// Starts a server with its data below `parent`, and creates `bucket`. Needs `minio` and `curl` on the `PATH`.
    pub fn start(parent: &Path, bucket: &str) -> io::Result<Self> {
        let dir = tempfile::tempdir_in(parent)?;
        let [port] = crate::free_ports()?;
        let process = Command::new("minio")
            .args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")])
            .arg(dir.path())
            .envs([("MINIO_ROOT_USER", KEY), ("MINIO_ROOT_PASSWORD", KEY)])
            .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")])
            .env("MINIO_KMS_SECRET_KEY", format!("test:{}=", "A".repeat(43)))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| io::Error::other(format!("cannot run minio: {error}")))?;
        let minio = Self { port, process, _dir: dir };
        let began = Instant::now();
        while let Err(error) = minio.request("PUT", bucket, &[]) {
            if began.elapsed() > START_TIMEOUT {
                return Err(error);
            }
            std::thread::park_timeout(Duration::from_millis(100));
        }
        Ok(minio)
    }

    /// Sends a request as the administrator, with further arguments for `curl`. A query must be in canonical form.
    pub fn request(&self, method: &str, target: &str, arguments: &[&str]) -> io::Result<String> {
        self.curl(
            "s3",
            target,
            &[&["-X", method, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"], arguments].concat(),
        )
    }

    /// Creates the buckets `versioned` and `locked`. The latter has Object Lock, and retains every object for a day.
    pub fn create_protected_buckets(&self) -> io::Result<()> {
        let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                    <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
        self.request("PUT", "versioned", &[])?;
        self.request("PUT", "versioned?versioning=", &["-H", "content-type: text/xml", "-d", versioning])?;
        self.request("PUT", "locked", &["-H", "x-amz-bucket-object-lock-enabled: true"])?;
        self.request("PUT", "locked?object-lock=", &["-H", "content-type: text/xml", "-d", lock]).map(drop)
    }

    /// The names and sizes of a bucket's current objects.
    pub fn objects(&self, bucket: &str) -> io::Result<Vec<(String, u64)>> {
        let mut objects: Vec<(String, u64)> = Vec::new();
        loop {
            let after = objects.last().map(|(name, _)| name.replace('/', "%2F")).unwrap_or_default();
            let page = self.request("GET", &format!("{bucket}?list-type=2&start-after={after}"), &[])?;
            let object = |entry| Some((element(entry, "Key")?, element(entry, "Size")?.parse().ok()?));
            objects.extend(page.split("<Contents>").filter_map(object));
            if !page.contains("<IsTruncated>true") {
                return Ok(objects);
            }
        }
    }

    /// Like [`variables`], with temporary credentials that allow only `actions`, such as `s3:GetObject`.
    pub fn variables_allowing(&self, actions: &[&str]) -> io::Result<Vec<(String, String)>> {
        let statement = format!(r#"{{"Effect":"Allow","Action":{actions:?},"Resource":"arn:aws:s3:::*"}}"#);
        let policy = format!(r#"Policy={{"Version":"2012-10-17","Statement":[{statement}]}}"#);
        let reply = self.curl(
            "sts",
            "",
            &["-d", "Action=AssumeRole&Version=2011-06-15", "--data-urlencode", &policy],
        )?;
        let fields = [
            ("ACCESS_KEY_ID", "AccessKeyId"),
            ("SECRET_ACCESS_KEY", "SecretAccessKey"),
            ("SESSION_TOKEN", "SessionToken"),
        ];
        let credentials =
            fields.map(|(name, field)| (format!("AWS_{name}"), element(&reply, field).unwrap_or_default()));
        Ok(variables(self.port).into_iter().take(1).chain(credentials).collect())
    }

    fn curl(&self, service: &str, target: &str, arguments: &[&str]) -> io::Result<String> {
        let output = Command::new("curl")
            .args([
                "-sS",
                "--fail-with-body",
                "--noproxy",
                "*",
                "--max-time",
                "60",
                "--user",
                &format!("{KEY}:{KEY}"),
            ])
            .args(["--aws-sigv4", &format!("aws:amz:us-east-1:{service}")])
            .args(arguments)
            .arg(format!("http://127.0.0.1:{}/{target}", self.port))
            .output()?;
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(io::Error::other(text)) }
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

fn element(document: &str, name: &str) -> Option<String> {
    document.split(&format!("<{name}>")).nth(1)?.split('<').next().map(str::to_owned)
}
