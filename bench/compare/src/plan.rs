//! A run: which server is put under which load when, and what came of it.
//!
//! - Each cell of each round has a server of its own on an empty directory, and whatever was written before is on the
//!   disk before it starts: what a server left to the kernel is not paid for by the next one.
//! - Cells are in another order in each round, and servers in each cell: what the machine does besides falls on all.
//! - Nothing counts that was not read back.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use hdrhistogram::Histogram;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::cell::{Cell, LOG_RECORDS};
use crate::host::{Running, Server};
use crate::load::{self, Reading, Until};
use crate::logs::{self, Unmade};
use crate::raw::{self, Raw};
use crate::session::Role;
use crate::tail;

/// What is to be done.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// What is made in it is removed again.
    pub(crate) dir: PathBuf,
    pub(crate) rounds: usize,
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
    pub(crate) seed: u64,
    pub(crate) cells: Vec<Cell>,
    pub(crate) servers: Vec<Server>,
}

/// What one cell of one round came to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Figures {
    /// Records acknowledged, or read, a second.
    pub(crate) records_per_s: f64,
    /// 10^6 bytes of values a second.
    pub(crate) mb_per_s: f64,
    /// Milliseconds from sending a batch to its acknowledgement, or from when a record was due to its arrival at a
    /// follower; none of catching up.
    pub(crate) latency: Option<Latency>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Latency {
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
}

/// A server under a load, in one round.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    pub(crate) round: usize,
    pub(crate) cell: Cell,
    pub(crate) server: Server,
    /// Or why there are none.
    pub(crate) figures: Result<Figures, String>,
}

/// Syncs of a server under a load.
#[derive(Clone, Debug)]
pub(crate) struct Counted {
    pub(crate) cell: Cell,
    pub(crate) server: Server,
    /// For each record acknowledged.
    pub(crate) per_record: Result<f64, String>,
}

/// All of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Found {
    /// One of each round.
    pub(crate) raw: Vec<Raw>,
    pub(crate) measured: Vec<Measured>,
    pub(crate) counted: Vec<Counted>,
    /// Who did not make the logs of a cell, and in which round; it was not tried again.
    pub(crate) unmade: BTreeMap<(Cell, Server), (usize, Unmade)>,
}

/// Does it, telling what it is at.
pub(crate) async fn run(plan: &Plan, note: &mut dyn FnMut(&str)) -> anyhow::Result<Found> {
    let mut random = StdRng::seed_from_u64(plan.seed);
    let mut found = Found::default();
    for round in 0..plan.rounds {
        found.raw.push(raw_limits(plan).await?);
        for (cell, servers) in order(plan, &mut random) {
            for server in servers {
                if found.unmade.contains_key(&(cell, server)) {
                    continue;
                }
                let begin = Instant::now();
                let counts = round == 0 && is_counted(cell, server);
                let (figures, counted) = one(plan, cell, server, counts).await;
                let unmade = figures.as_ref().err().and_then(|error| error.downcast_ref::<Unmade>()).cloned();
                let figures = figures.map_err(|error| format!("{error:#}"));
                note(&format!("{} (took {:.1?})", line(round, cell, server, &figures), begin.elapsed()));
                if let Some(unmade) = unmade {
                    found.unmade.insert((cell, server), (round, unmade));
                    continue;
                }
                if let Some(per_record) = counted {
                    let per_record = per_record.map_err(|error| format!("{error:#}"));
                    found.counted.push(Counted { cell, server, per_record });
                }
                found.measured.push(Measured { round, cell, server, figures });
            }
        }
    }
    Ok(found)
}

/// The cells of a round, and the servers of each.
fn order(plan: &Plan, random: &mut StdRng) -> Vec<(Cell, Vec<Server>)> {
    let mut cells = plan.cells.clone();
    cells.shuffle(random);
    let servers = |cell: Cell| {
        let has_cell = |server: &Server| *server != Server::Echo || !cell.is_of_reading();
        let installed = |server: &Server| server.program().is_some();
        let mut servers = plan.servers.clone();
        servers.retain(|server| has_cell(server) && installed(server));
        servers.shuffle(random);
        servers
    };
    let servers: Vec<_> = cells.iter().copied().map(servers).collect();
    cells.into_iter().zip(servers).collect()
}

fn is_counted(cell: Cell, server: Server) -> bool {
    !cell.is_of_reading() && server != Server::Echo && server != Server::MalachiAgain
}

async fn raw_limits(plan: &Plan) -> anyhow::Result<Raw> {
    settle(&plan.dir).await?;
    let (dir, time) = (plan.dir.clone(), plan.measured / 2);
    Ok(tokio::task::spawn_blocking(move || raw::measure(&dir, time)).await??)
}

/// Waits until everything written before is on the disk.
async fn settle(dir: &Path) -> anyhow::Result<()> {
    let dir = dir.to_owned();
    let synced = tokio::task::spawn_blocking(move || -> anyhow::Result<()> {
        Ok(rustix::fs::syncfs(File::open(dir)?)?)
    });
    synced.await?
}

/// A line about what was just measured.
fn line(round: usize, cell: Cell, server: Server, figures: &Result<Figures, String>) -> String {
    let (round, name) = (round + 1, server.name());
    match figures {
        Ok(Figures { records_per_s, mb_per_s, .. }) => {
            format!("round {round} {cell} {name:<16} {records_per_s:>9.0} records/s {mb_per_s:>8.1} MB/s")
        }
        Err(error) => format!("round {round} {cell} {name:<16} {error}"),
    }
}

/// A server under a load; then, when its syncs are to be counted, once more.
async fn one(
    plan: &Plan,
    cell: Cell,
    server: Server,
    counts: bool,
) -> (anyhow::Result<Figures>, Option<anyhow::Result<f64>>) {
    let started = match settle(&plan.dir).await {
        Ok(()) => Running::start(server, plan.dir.join("server")).await,
        Err(error) => Err(error),
    };
    let running = match started {
        Ok(running) => running,
        Err(error) => return (Err(error), None),
    };
    let figures = measure(plan, cell, &running).await;
    let counted = if counts && figures.is_ok() { Some(count(plan, cell, &running).await) } else { None };
    (figures, counted)
}

async fn measure(plan: &Plan, cell: Cell, running: &Running) -> anyhow::Result<Figures> {
    let server = running.server();
    let shape = cell.shape();
    logs::make(running, shape).await?;
    let primed = load::prime(running, shape).await?;
    let until = match cell {
        Cell::Tail => {
            let tail::Followed { latencies, took } =
                tail::run(running, shape, [plan.warm_up, plan.measured]).await?;
            return Ok(Figures {
                latency: Some(latency(&latencies)),
                ..rates(latencies.len(), took, shape.record_bytes)
            });
        }
        Cell::CatchUp => Until::Records(LOG_RECORDS / u64::from(shape.connections)),
        Cell::Single | Cell::Many | Cell::Batches | Cell::Large | Cell::Spread => {
            Until::Time { warm_up: plan.warm_up, measured: plan.measured }
        }
    };
    let sockets = load::connect(running, shape, Role::Append).await?;
    let appended = load::append(sockets, shape, primed, until).await?;
    if server == Server::Echo {
        return Ok(appending(&appended, plan.measured, shape.record_bytes));
    }
    let mut reading = Reading::open(running, shape).await.context("reading back")?;
    let mut took = reading.read(&appended, shape).await.context("reading back")?;
    if cell != Cell::CatchUp {
        return Ok(appending(&appended, plan.measured, shape.record_bytes));
    }
    let mut times = 1;
    while took < plan.measured && !server.is_read_once() {
        took += reading.read(&appended, shape).await.context("reading again")?;
        times += 1;
    }
    let records = appended.sent.iter().sum::<u64>() * times;
    Ok(Figures { latency: None, ..rates(records, took, shape.record_bytes) })
}

fn appending(appended: &load::Appended, time: Duration, record_bytes: usize) -> Figures {
    Figures { latency: Some(latency(&appended.latencies)), ..rates(appended.records, time, record_bytes) }
}

fn latency(nanos: &Histogram<u64>) -> Latency {
    let at = |quantile: f64| milliseconds(nanos.value_at_quantile(quantile));
    Latency { p50_ms: at(0.5), p99_ms: at(0.99), max_ms: milliseconds(nanos.max()) }
}

// All of these are far below what an f64 holds exactly.
#[allow(clippy::cast_precision_loss)]
fn rates(records: u64, time: Duration, record_bytes: usize) -> Figures {
    let records_per_s = records as f64 / time.as_secs_f64();
    Figures { records_per_s, mb_per_s: records_per_s * record_bytes as f64 / 1e6, latency: None }
}

#[allow(clippy::cast_precision_loss)]
fn milliseconds(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

/// Syncs for each record acknowledged.
async fn count(plan: &Plan, cell: Cell, running: &Running) -> anyhow::Result<f64> {
    let shape = cell.shape();
    let sockets = load::connect(running, shape, Role::Append).await?;
    let counting = running.count_syncs().await?;
    let until = Until::Time { warm_up: Duration::ZERO, measured: plan.measured.min(Duration::from_secs(1)) };
    let appended = load::append(sockets, shape, 0, until).await?;
    let (syncs, records) = (counting.end().await?, appended.sent.iter().sum::<u64>());
    // Far below what an f64 holds exactly.
    #[allow(clippy::cast_precision_loss)]
    let per_record = syncs as f64 / records.max(1) as f64;
    Ok(per_record)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64) -> Plan {
        let second = Duration::from_secs(1);
        Plan {
            dir: PathBuf::new(),
            rounds: 1,
            warm_up: second,
            measured: second,
            seed,
            cells: Cell::ALL.to_vec(),
            // Always there: this very program.
            servers: vec![Server::Echo],
        }
    }

    #[test]
    fn a_seed_says_the_order_and_nothing_is_left_out() {
        let orders = |seed| {
            let (plan, mut random) = (plan(seed), StdRng::seed_from_u64(seed));
            [(); 3].map(|()| order(&plan, &mut random))
        };
        let [first, second, third] = orders(7);
        assert_eq!(orders(7)[0], first);
        assert!(first != second || second != third, "rounds differ");
        let mut cells: Vec<Cell> = first.iter().map(|(cell, _)| *cell).collect();
        cells.sort_unstable();
        assert_eq!(cells, Cell::ALL);
        for (cell, servers) in first {
            let wanted = if cell.is_of_reading() { vec![] } else { vec![Server::Echo] };
            assert_eq!(servers, wanted, "{cell}");
        }
    }

    #[test]
    fn rates_are_of_the_time_measured() {
        let figures = rates(3_000, Duration::from_millis(1500), 1_000);
        assert_eq!((figures.records_per_s, figures.mb_per_s), (2_000.0, 2.0));
    }
}
