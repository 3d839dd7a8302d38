//! `malachi health`: probes the local broker, for containers that have neither a shell nor `curl`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use server::config::ProbeTarget;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::print;

const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `health`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Ask /health instead of /ready, so as to fail only if a restart may help
    #[arg(long)]
    live: bool,
    /// The broker's configuration file (environment variables take precedence)
    #[arg(long = "config", value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// Time to wait for the answer
    #[arg(long, default_value = "3s", value_name = "DURATION", value_parser = crate::units::parse_duration)]
    timeout: Duration,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (path, state) = if args.live { ("/health", "live") } else { ("/ready", "ready") };
    let target = ProbeTarget::load(args.config_file.as_deref()).map_err(crate::failure::usage)?;
    let response = tokio::time::timeout(args.timeout, request(&target, path))
        .await
        .unwrap_or_else(|_| Err(anyhow!("timed out after {:?}", args.timeout)))
        .with_context(|| format!("no answer from {}", target.address));
    let (line, status) = match response.and_then(|response| interpret(&response)) {
        Ok(()) => (state.to_owned(), ExitCode::SUCCESS),
        Err(cause) => (format!("not {state}: {cause:#}"), ExitCode::FAILURE),
    };
    print::ignore_broken_pipe(print::line(&print::printable(&line)))?;
    Ok(status)
}

/// Fails with the cause unless the broker with this dashboard port is ready.
pub(super) async fn check_ready(address: SocketAddr) -> anyhow::Result<()> {
    let request = async { get(TcpStream::connect(address).await?, "/ready").await };
    interpret(&tokio::time::timeout(CHECK_TIMEOUT, request).await??)
}

async fn request(target: &ProbeTarget, path: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(target.address).await?;
    if target.needs_proxy_header(stream.local_addr()?.ip()) {
        stream.write_all(b"PROXY UNKNOWN\r\n").await?;
    }
    get(stream, path).await
}

/// An HTTP/1.0 response has no chunks, and ends with its connection.
async fn get(mut stream: TcpStream, path: &str) -> anyhow::Result<String> {
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
    Ok(print::lossy(&response))
}

/// Fails with the broker's cause unless the status is 200.
fn interpret(response: &str) -> anyhow::Result<()> {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let body: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    match (head.split(' ').nth(1), body["cause"].as_str().zip(body["detail"].as_str())) {
        (Some("200"), _) if body["status"].is_string() => Ok(()),
        (_, Some((cause, detail))) => bail!("{cause}: {detail}"),
        (_, None) => bail!("unexpected answer; run this command with the same settings as the broker"),
    }
}
