//! Both ends of the local socket through which `malachi cluster recover` reaches a running node.
//!
//! A login needs the cluster Raft group, which may be what has failed. The node therefore admits its own user
//! and root, who could rewrite its files anyway. The socket is abstract and named after the Raft directory, so
//! it leaves no file there. Each side sends one JSON value and closes its half of the connection.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use broker::control::recovery;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use crate::driver::WeakCoreHandle;

const REQUEST_BYTES_MAX: u64 = 1 << 20;
const REPLY_BYTES_MAX: u64 = 1 << 28;
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// Well above the node's own deadlines.
const REPLY_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a recovery did, or would do.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    pub dry_run: bool,
    /// One description per forced Raft group.
    pub forced: Vec<String>,
    pub removed_nodes: Vec<String>,
    pub may_lose: Vec<Risk>,
}

/// Something that the recovered cluster may lack.
#[derive(Debug, Serialize, Deserialize)]
pub struct Risk {
    /// A stable identifier for scripts.
    pub kind: String,
    pub detail: String,
}

/// Has the node that runs on `raft_dir` force the Raft groups that have no quorum without the `lost` nodes.
pub async fn request(raft_dir: &Path, lost: &[String], dry_run: bool) -> Result<Report, String> {
    let mut stream = async { UnixStream::connect(address(raft_dir)?).await }.await.map_err(|error| {
        let dir = raft_dir.display();
        format!("found no running node on {dir} ({error}); check --raft-dir, and run this beside the node")
    })?;
    let exchange = async {
        let owner = stream.peer_cred()?.uid();
        if ![0, owner].contains(&rustix::process::geteuid().as_raw()) {
            return Ok(Err(format!("run this as root or as user {owner}, who runs the node")));
        }
        stream.write_all(&serde_json::to_vec(&(lost, dry_run))?).await?;
        stream.shutdown().await?;
        let reply = timeout(REPLY_TIMEOUT, read_all(&mut stream, REPLY_BYTES_MAX)).await??;
        io::Result::Ok(serde_json::from_slice(&reply)?)
    };
    exchange.await.map_err(|error| format!("the node did not reply ({error}); see its log"))?
}

/// Serves one request at a time, until the task is aborted.
pub(crate) async fn serve(raft_dir: PathBuf, core: WeakCoreHandle) {
    let listener = match address(&raft_dir).and_then(UnixListener::bind) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(%error, "cannot listen for recovery requests");
            return;
        }
    };
    loop {
        if let Err(error) = async { answer(listener.accept().await?.0, &core).await }.await {
            tracing::debug!(%error, "recovery connection failed");
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn answer(mut stream: UnixStream, core: &WeakCoreHandle) -> io::Result<()> {
    let uid = stream.peer_cred()?.uid();
    if ![0, rustix::process::geteuid().as_raw()].contains(&uid) {
        return Err(ErrorKind::PermissionDenied.into());
    }
    let request = timeout(IO_TIMEOUT, read_all(&mut stream, REQUEST_BYTES_MAX)).await??;
    let (lost, dry_run) = serde_json::from_slice(&request)?;
    let result = run(core, recovery::Request { lost, dry_run }).await.map(|summary| {
        let risks = summary.risks.into_iter().map(|(kind, detail)| Risk { kind: kind.to_owned(), detail });
        Report {
            dry_run,
            forced: summary.groups,
            removed_nodes: summary.removed_nodes,
            may_lose: risks.collect(),
        }
    });
    match &result {
        _ if dry_run => {}
        Ok(report) => {
            let groups = report.forced.join("; ");
            let removed = report.removed_nodes.join(", ");
            tracing::warn!(uid, groups, removed, "forced the Raft groups that had lost their quorum");
        }
        Err(reason) => tracing::warn!(uid, reason, "recovery request failed"),
    }
    let reply = serde_json::to_vec(&result)?;
    timeout(IO_TIMEOUT, stream.write_all(&reply)).await?
}

async fn run(core: &WeakCoreHandle, request: recovery::Request) -> recovery::Outcome {
    let mut request = Some(request);
    loop {
        let polled = core.poll_recovery(request.take(), REPLY_TIMEOUT).await;
        match polled.ok_or("the node has stopped or is stuck; see its log")? {
            Some(outcome) => return outcome,
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn read_all(stream: &mut UnixStream, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream.take(bytes_max).read_to_end(&mut bytes).await?;
    Ok(bytes)
}

fn address(raft_dir: &Path) -> io::Result<String> {
    std::fs::metadata(raft_dir).map(|dir| format!("\0malachi-recovery-{}-{}", dir.dev(), dir.ino()))
}
