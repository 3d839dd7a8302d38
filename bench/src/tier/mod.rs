//! Measures tiered storage on one broker, against MinIO with 30 ms of added latency: `make bench NAME=tier`.
//!
//! `ONLY` lists the rows to run, and `SCALE` divides the sizes.

mod case;
mod snapshot;

use std::ops::Range;
use std::time::{Duration, Instant, UNIX_EPOCH};

use archive::{Reply, Request, Store as _};
use client::{Error, Fetch};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use load::Ratios;
use load::s3::Fault;
use location::Location;

use self::case::{Bucket, Case, RECORD_BYTES, Settings, TOPIC, numbers, read_in_step, url};
use crate::probe::print_line;
use crate::{loadtest, retry, setting};

const ROWS: &str = "latency,read,downloads,seek,puts,rounds,size,snapshot,take-over,loss";
const MIB: u64 = 1024 * 1024;
const RECORDS_PER_MIB: u64 = MIB / RECORD_BYTES as u64;
const PRODUCERS: &str = "--connections 64 --record-size 1000 --warmup 1";
const SEGMENT_BYTES: &str = "MALACHI_SEGMENT_MAX_BYTES";
const BACKUP_INTERVAL: &str = "MALACHI_TIER_BACKUP_INTERVAL_MS";

struct Bench<'a> {
    program: &'a str,
    bucket: Bucket,
    scale: u64,
    rounds: u64,
    table: Ratios,
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let scale = setting("SCALE", 1).clamp(1, 64);
    let rounds = setting("ROUNDS", 3).max(1);
    let mut table = Ratios::default();
    let only = std::env::var("ONLY").ok().filter(|rows| !rows.is_empty());
    for row in only.as_deref().unwrap_or(ROWS).split(',') {
        let mut bench = Bench { program, bucket: Bucket::start(), scale, rounds, table };
        match row {
            "latency" => bench.latency().await,
            "read" => bench.read().await?,
            "downloads" => bench.downloads().await?,
            "seek" => bench.seek().await?,
            "puts" => bench.puts().await?,
            "rounds" => bench.puts_per_round().await?,
            "size" => bench.size().await?,
            "snapshot" => {
                let label = format!("snapshot of {} remote segments, bytes (target ≤ 5)", 1_000_000 / scale);
                let [long, short] = [1_000_000 / scale, 1000].map(snapshot::bytes);
                bench.table.add(&label, long, "1,000 segments", short);
            }
            "take-over" => bench.take_over().await?,
            "loss" => bench.loss().await?,
            _ => panic!("`{row}` is not one of {ROWS}"),
        }
        table = bench.table;
    }
    print_line(&table.to_string());
    Ok(())
}

async fn get(location: &Location, path: &str, range: Range<u64>) -> usize {
    match location.perform(Request::Get { path: path.to_owned(), range }).await {
        Ok(Reply::Data(data)) => data.len(),
        other => panic!("failed to download {path}: {other:?}"),
    }
}

fn ms_since(started: Instant) -> f64 {
    started.elapsed().as_secs_f64() * 1e3
}

impl Bench<'_> {
    async fn start(&self, settings: Settings<'_>) -> Case {
        Case::start(self.program, &self.bucket, settings).await
    }

    fn records(&self, mebibytes: u64) -> Range<u64> {
        0..mebibytes * RECORDS_PER_MIB / self.scale
    }

    /// A broker that has `records` only in its location, and their stored size.
    async fn evicted(&self, prefix: &str, records: &Range<u64>) -> Result<(Case, f64), Error> {
        let mut case = self.start(&[]).await;
        case.enable(prefix);
        case.write(TOPIC, records.clone()).await?;
        case.wait_for_uploads().await;
        // This seals the last segment.
        case.restart().await;
        let bytes = case.evict().await;
        assert!(bytes >= records.end * RECORD_BYTES as u64, "only {bytes} bytes are remote");
        Ok((case, bytes as f64))
    }

    /// Small segments keep the uploads steady. They stay local, so that they can be read back while the store hangs.
    async fn latency(&mut self) {
        let segment_bytes = (8 * MIB / self.scale).to_string();
        let settings = [(SEGMENT_BYTES, &*segment_bytes), ("MALACHI_TIER_LOCAL_MAX_AGE_MS", "86400000")];
        let off = self.start(&settings).await;
        let on = self.start(&settings).await;
        let proxy = &self.bucket.proxy;
        on.enable("latency");
        let mut topics = 0;
        let mut load = |case: &Case, rate: u64| {
            topics += 1;
            let arguments = format!("{PRODUCERS} --topic load{topics} --rate {rate}");
            loadtest::run(self.program, case.broker.port(), 5_u64.div_ceil(self.scale), &arguments)
        };
        let rate = (load(&off, 0).number("/ops_per_s") as u64).div_ceil(4);
        let mut p99 = |case| load(case, rate).number("/latency_ms/p99");
        for _ in 0..self.rounds {
            let before = proxy.counts();
            let alone = p99(&off);
            let uploading = p99(&on);
            assert!(proxy.counts().puts > before.puts, "nothing was uploaded");
            proxy.inject(Fault::Hang, 1);
            let hung = p99(&on);
            assert!(proxy.counts().faults > before.faults, "no request hung");
            proxy.heal();
            retry("the backlog", async || {
                let node = on.client.tier_status().await.ok().and_then(|mut it| it.nodes.pop()?.1);
                node.filter(|it| it.remote_bytes == it.local_bytes).ok_or(())
            })
            .await;
            for (state, target, ms) in [("uploading", 1.3, uploading), ("store hung", 1.1, hung)] {
                let label = format!("produce p99 at {rate}/s, {state}, ms (target ≤ {target})");
                self.table.add(&label, ms, "tiering off", alone);
            }
        }
    }

    async fn read(&mut self) -> Result<(), Error> {
        let records = self.records(512);
        let (mut case, bytes) = self.evicted("read", &records).await?;
        let location = self.bucket.open("read");
        let objects = self.bucket.objects("read");
        for _ in 0..self.rounds {
            let parts = objects.iter().filter(|(_, size)| *size > MIB);
            let ranges = parts.flat_map(|(path, size)| (0..*size).step_by(8 << 20).map(move |at| (path, at)));
            let gets = ranges.map(|(path, at)| get(&location, path, at..at + 8 * MIB));
            let started = Instant::now();
            let sizes: Vec<usize> = stream::iter(gets).buffer_unordered(4).collect().await;
            let raw = sizes.iter().sum::<usize>() as f64 / 1e3 / ms_since(started);
            case.restart().await;
            let started = Instant::now();
            assert_eq!(case.read(TOPIC).await?, records);
            let rate = bytes / 1e3 / ms_since(started);
            self.table.add("cold sequential read, MB/s (target ≥ 0.7)", rate, "four parallel GETs", raw);
        }
        Ok(())
    }

    /// The data exceeds the cache.
    async fn downloads(&mut self) -> Result<(), Error> {
        let records = self.records(384);
        let (mut case, bytes) = self.evicted("downloads", &records).await?;
        for readers in [1, 10] {
            case.restart().await;
            let clients = try_join_all((0..readers).map(|_| case.broker.client())).await?;
            let before = self.bucket.proxy.counts().get_bytes;
            assert_eq!(read_in_step(&clients, TOPIC).await?, records);
            let downloaded = (self.bucket.proxy.counts().get_bytes - before) as f64;
            let label = format!("downloaded for {readers} reader(s), MB (target ≤ 1.2)");
            self.table.add(&label, downloaded / 1e6, "the data", bytes / 1e6);
        }
        Ok(())
    }

    async fn seek(&mut self) -> Result<(), Error> {
        let mut case = self.start(&[(SEGMENT_BYTES, "4194304"), ("MALACHI_TIER_FOLD_ROWS", "4")]).await;
        let sought = 10 * RECORDS_PER_MIB;
        case.write(TOPIC, 0..sought).await?;
        let at_ms = UNIX_EPOCH.elapsed().expect("the clock is set").as_millis() as u64 + 500;
        tokio::time::sleep(Duration::from_secs(1)).await;
        case.write(TOPIC, sought..3 * sought).await?;
        case.enable("seek");
        case.evict().await;
        retry("the fold", async || case.rows().await.ok().filter(|rows| rows[1] > 12 * MIB).ok_or(())).await;
        let location = self.bucket.open("seek");
        let objects = self.bucket.objects("seek");
        let (part, _) = objects.iter().max_by_key(|(_, size)| *size).expect("there are objects");
        get(&location, part, 0..1).await;
        for _ in 0..self.rounds {
            case.restart().await;
            let started = Instant::now();
            get(&location, part, 0..MIB).await;
            let block = ms_since(started);
            let started = Instant::now();
            let cursor = Some(case.client.seek_time(TOPIC, at_ms).await?);
            let page = case
                .client
                .fetch(Fetch { topic: Some(TOPIC.into()), cursor, max: 1, ..Fetch::default() })
                .await?;
            self.table.add(
                "first record after a cold seek into a fold, ms (target ≤ 5)",
                ms_since(started),
                "one block's GET",
                block,
            );
            assert_eq!(numbers(&page), [sought]);
        }
        Ok(())
    }

    /// Includes the probe of the store, and two backup rounds.
    async fn puts(&mut self) -> Result<(), Error> {
        let records = self.records(1024);
        let (case, bytes) = self.evicted("puts", &records).await?;
        let ours = self.bucket.proxy.counts().puts;
        assert_eq!(case.read(TOPIC).await?, records);
        self.table.add("PUTs", ours as f64, "MiB uploaded", bytes / f64::from(1 << 20));
        Ok(())
    }

    async fn puts_per_round(&mut self) -> Result<(), Error> {
        let many = 100_u64.div_ceil(self.scale) * 10;
        let mut puts = Vec::new();
        for count in [many, 10] {
            let case = self.start(&[("MALACHI_TIER_SMALL_SEGMENT_BYTES", "8MiB")]).await;
            let each = many / count;
            let topics = Vec::from_iter((0..count).map(|number| format!("slow{number}")));
            case.enable(&format!("rounds{count}"));
            let before = self.bucket.proxy.counts().puts;
            for round in 0..self.rounds {
                let writes = topics.iter().map(|topic| case.write(topic, round * each..(round + 1) * each));
                stream::iter(writes).buffer_unordered(32).try_collect::<()>().await?;
                case.command("tier backup");
            }
            puts.push((self.bucket.proxy.counts().puts - before) as f64 / self.rounds as f64);
            for topic in &topics {
                assert_eq!(case.read(topic).await?, 0..self.rounds * each);
            }
        }
        self.table.add(
            &format!("PUTs per round, {many} slow topics (target ≤ 2)"),
            puts[0],
            "10 topics",
            puts[1],
        );
        Ok(())
    }

    /// Rounds write packs meanwhile, and retention then deletes half of the uploaded records.
    async fn size(&mut self) -> Result<(), Error> {
        let segment_bytes = (64 * MIB / self.scale).to_string();
        let periods = [
            BACKUP_INTERVAL,
            "MALACHI_TIER_SWEEP_INTERVAL_MS",
            "MALACHI_TIER_KEPT_PERIOD_MS",
            "MALACHI_RETENTION_INTERVAL_MS",
        ];
        let settings = [&periods.map(|name| (name, "1000"))[..], &[(SEGMENT_BYTES, &segment_bytes)]].concat();
        let case = self.start(&settings).await;
        let records = self.records(512);
        case.enable("size");
        case.write(TOPIC, records.clone()).await?;
        let all = case.evict().await;
        case.command(&format!("topic alter {TOPIC} --set retention.bytes={} --yes", all / 2));
        let retained = async || case.rows().await.map(|rows| rows.iter().sum::<u64>());
        retry("retention", async || retained().await.ok().filter(|bytes| *bytes < all).ok_or(())).await;
        let round = async || case.client.tier_status().await.map(|it| it.next_round);
        let last = round().await? + 8;
        retry("the sweeps", async || round().await.ok().filter(|round| *round > last).ok_or(())).await;
        let stored: u64 = self.bucket.objects("size").iter().map(|(_, size)| size).sum();
        let read = case.read(TOPIC).await?;
        assert!(read.start > 0 && read.end == records.end, "{read:?} are retained");
        let values = (read.count() * RECORD_BYTES) as f64;
        self.table.add(
            "bucket size, MB (target ≤ 1.1)",
            stored as f64 / 1e6,
            "retained values",
            values / 1e6,
        );
        Ok(())
    }

    async fn take_over(&mut self) -> Result<(), Error> {
        let mut times = Vec::new();
        for (prefix, records) in [("large", self.records(640)), ("small", self.records(32))] {
            drop(self.evicted(prefix, &records).await?);
            let case = self.start(&[]).await;
            let started = Instant::now();
            case.command(&format!("restore {} --take-over --yes", url(prefix)));
            case.write(TOPIC, records.end..records.end + 1).await?;
            times.push(ms_since(started));
            assert_eq!(case.read(TOPIC).await?, 0..records.end + 1);
        }
        self.table.add(
            "take-over until the first produce, ms (target ≤ 2)",
            times[0],
            "a twentieth of the data",
            times[1],
        );
        Ok(())
    }

    /// The broker dies at the worst moment: while a round uploads, and before its manifest.
    async fn loss(&mut self) -> Result<(), Error> {
        let interval = Duration::from_secs(3);
        let case = self.start(&[(BACKUP_INTERVAL, &interval.as_millis().to_string())]).await;
        case.enable("loss");
        let started = Instant::now();
        let mut acknowledged = Vec::new();
        for number in 0.. {
            let puts = self.bucket.proxy.counts().puts;
            tokio::time::sleep(Duration::from_millis(10)).await;
            case.write(TOPIC, number..number + 1).await?;
            acknowledged.push(started.elapsed());
            if started.elapsed() > interval * 5 / 2 && self.bucket.proxy.counts().puts > puts {
                break;
            }
        }
        let killed = started.elapsed();
        drop(case);
        let case = self.start(&[]).await;
        case.command(&format!("restore {} --take-over --yes", url("loss")));
        let restored = case.read(TOPIC).await?;
        assert_eq!(restored.start, 0);
        let lost = acknowledged
            .get(restored.count())
            .map_or(0.0, |first| killed.saturating_sub(*first).as_secs_f64());
        self.table.add(
            "writes lost with the cluster, s (target ≤ 2)",
            lost,
            "the backup interval",
            interval.as_secs_f64(),
        );
        Ok(())
    }
}
