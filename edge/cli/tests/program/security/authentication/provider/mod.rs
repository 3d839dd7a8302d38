//! Runs the `oidc-provider` package from npm. `main.js` defines the commands.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::LazyLock;

use crate::process::Fixture;
use crate::shell::assert_ok;

/// The script, installed with its packages in the target directory.
static SCRIPT: LazyLock<PathBuf> = LazyLock::new(|| {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/program/security/authentication/provider");
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("oidc-provider");
    std::fs::create_dir_all(&dir).unwrap();
    // Another test process may be installing too.
    let lock = std::fs::File::open(&dir).unwrap();
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
    for name in [".npmrc", "main.js", "package.json", "package-lock.json"] {
        std::fs::copy(source.join(name), dir.join("partial")).unwrap();
        std::fs::rename(dir.join("partial"), dir.join(name)).unwrap();
    }
    // Unlike `npm ci`, this leaves a complete installation alone.
    assert_ok(&Command::new("npm").args(["install", "--prefer-offline"]).current_dir(&dir).output().unwrap());
    dir.join("main.js")
});

pub(super) struct Provider {
    child: Child,
    replies: BufReader<ChildStdout>,
}

impl Provider {
    /// Starts a provider, and returns it with the settings of a broker that trusts it.
    pub(super) fn start() -> (Self, Fixture) {
        let fixture = Fixture::new();
        fixture.run("cert init --dir . n1=127.0.0.1").unwrap();
        let ca = super::path(&fixture, "ca.pem");
        let mut node = Command::new("node");
        node.arg(&*SCRIPT).current_dir(&fixture.dir).env("NODE_EXTRA_CA_CERTS", &ca);
        let mut child = node.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut provider = Self { replies: BufReader::new(child.stdout.take().unwrap()), child };
        let fixture = fixture
            .with("MALACHI_DASHBOARD_AUTH_RATE_LIMIT", "100000")
            .with("MALACHI_OIDC_AUTH", "true")
            .with("MALACHI_OIDC_ISSUER", &provider.reply())
            .with("MALACHI_OIDC_AUDIENCE", "urn:malachi")
            .with("MALACHI_OIDC_ALGORITHM", "RS256,ES256")
            .with("MALACHI_OIDC_CACERTFILE", &ca);
        (provider, fixture)
    }

    pub(super) fn ask(&mut self, command: &str) -> String {
        writeln!(self.child.stdin.as_ref().unwrap(), "{command}").unwrap();
        self.reply()
    }

    fn reply(&mut self) -> String {
        let mut line = String::new();
        self.replies.read_line(&mut line).unwrap();
        serde_json::from_str(&line).expect("the provider is running")
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
