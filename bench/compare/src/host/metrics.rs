//! Reads a Malachi node's own account of its disk work, for `--metrics`.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use load::number;

/// A password would cost the node a hash in the middle of a measurement.
pub(super) const TOKEN: &str = "token-of-the-benchmark-cluster";
const PREFIXES: [&str; 3] = ["malachi_disk_", "malachi_store_", "malachi_volume_"];

/// Each series with its labels, and its value. Leaves out the buckets of histograms.
#[derive(Debug, Default)]
pub(crate) struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    pub(super) fn fetch(port: u16) -> Result<Self> {
        let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        socket.set_read_timeout(Some(Duration::from_secs(10)))?;
        let request =
            format!("GET /metrics HTTP/1.0\r\nAccept: text/plain\r\nAuthorization: Bearer {TOKEN}\r\n\r\n");
        socket.write_all(request.as_bytes())?;
        let response = io::read_to_string(socket)?;
        let this = Self::parse(&response);
        ensure!(!this.0.is_empty(), "no metrics: {:.200}", response);
        Ok(this)
    }

    fn parse(text: &str) -> Self {
        let lines = text.lines().filter(|line| PREFIXES.iter().any(|prefix| line.starts_with(prefix)));
        let pairs = lines.filter(|line| !line.contains("_bucket{")).filter_map(|line| line.rsplit_once(' '));
        Self(pairs.filter_map(|(series, value)| Some((series.to_owned(), value.parse().ok()?))).collect())
    }

    /// A line for each series that has changed. Counters of bytes are also divided by `value_bytes`.
    pub(crate) fn changes_since(&self, earlier: &Self, value_bytes: f64) -> Vec<String> {
        let mut lines = Vec::new();
        for (series, &value) in &self.0 {
            let change = value - earlier.0.get(series).unwrap_or(&0.0);
            if change == 0.0 {
                continue;
            }
            let note = if series.contains("_bytes_total") {
                format!("{} per byte", number(change / value_bytes))
            } else {
                format!("now {}", number(value))
            };
            lines.push(format!(
                "{series} {}{} ({note})",
                if change > 0.0 { "+" } else { "" },
                number(change)
            ));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_storage_metrics_are_listed() {
        let before =
            Metrics::parse("malachi_store_replicas 4\nmalachi_store_open_files 9\nmalachi_topics 1\n");
        let after = Metrics::parse(
            "malachi_store_replicas 4\nmalachi_store_open_files 7\nmalachi_topics 2\n\
             malachi_disk_written_bytes_total{volume=\"log\"} 300\nmalachi_disk_sync_bucket{le=\"1\"} 5\n",
        );
        let expected = [
            "malachi_disk_written_bytes_total{volume=\"log\"} +300 (3.00 per byte)",
            "malachi_store_open_files -2.00 (now 7.00)",
        ];
        assert_eq!(after.changes_since(&before, 100.0), expected);
    }
}
