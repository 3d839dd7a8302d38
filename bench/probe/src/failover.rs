//! How long a producer waits when the primary of its range is killed: `make failover`.
//!
//! Three processes, three copies, and the Rust client with one numbered record under way at a time. `ROUNDS` times the
//! primary gets `kill -9`, and is started again afterwards. A process that is killed has its connections ended by the kernel,
//! so the others notice at once: the whole pause is time after the failure was noticed. At the end every record is read,
//! once and in order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::{Batch, Client, Error, Fetch, Options, Producer};

use crate::cluster::{Cluster, NODES};
use crate::probe::say;
use crate::{copies, setting};

/// Of load before and after a kill.
const AROUND: Duration = Duration::from_millis(700);

/// Sends numbered records for a time, each when the one before is acknowledged; gives the longest wait for one.
async fn send(producer: &mut Producer, next: &mut u64) -> Result<Duration, Error> {
    let (began, mut longest) = (Instant::now(), Duration::ZERO);
    while began.elapsed() < AROUND + longest {
        let (mut batch, sent) = (Batch::default(), Instant::now());
        batch.push_parts(Some(b"key"), &next.to_be_bytes(), 0);
        producer.send(batch).await?;
        producer.flush().await?;
        (longest, *next) = (longest.max(sent.elapsed()), *next + 1);
    }
    Ok(longest)
}

async fn read_back(client: &Client, topic: &str, count: u64) -> Result<(), Error> {
    let mut fetch = Fetch { topic: Some(topic.to_owned().into()), max: 1000, ..Fetch::default() };
    let mut numbers = Vec::new();
    loop {
        let page = client.read(fetch.clone()).await?;
        if page.count == 0 {
            break;
        }
        // Those without a key were sent to find the primary.
        let records =
            page.decode_records().expect("records are whole").into_iter().filter(|it| it.key.is_some());
        numbers.extend(records.map(|record| record.value.first_chunk().copied().map(u64::from_be_bytes)));
        fetch.cursor = Some(page.next_cursor);
    }
    assert!(
        numbers.into_iter().eq((0..count).map(Some)),
        "not every record of {topic} is there once and in order"
    );
    Ok(())
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let mut cluster = Cluster::new(program, "1");
    cluster.start().await;
    let mut pauses: BTreeMap<(bool, bool), Vec<Duration>> = BTreeMap::new();
    let mut all = 0;
    for round in 0..setting("ROUNDS", 24) {
        let (topic, mut next) = (format!("t{round}"), 0);
        let primary = copies::topic(&cluster, &topic).await[0];
        let is_front = round % 2 == 1;
        let address = |node: usize| format!("127.0.0.1:{}", cluster.client_port(node % NODES));
        let front = primary + usize::from(!is_front);
        let others = vec![address(front + 1), address(front + 2)];
        let client =
            Client::connect_with(Options { others, ..Options::new(address(front), "admin", "admin123") })
                .await?;
        let mut producer = client.producer(&topic, 1);
        send(&mut producer, &mut next).await?;
        let leads = cluster.leader().await == primary;
        let killed = Instant::now();
        cluster.kill_one(primary);
        let pause = killed.elapsed() + send(&mut producer, &mut next).await?;
        pauses.entry((leads, is_front)).or_default().push(pause);
        cluster.start_one(primary);
        cluster.wait_until_whole().await;
        read_back(&cluster.client(primary).await?, &topic, next).await?;
        all += next;
    }
    say(
        "| the primary | the client's broker | kills | pause, median ms | longest |\n|---|---|---:|---:|---:|",
    );
    for ((leads, is_front), mut pauses) in pauses {
        pauses.sort_unstable();
        let role = if leads { "leads the metadata too" } else { "is only that" };
        let front = if is_front { "is the primary" } else { "is another" };
        let [median, longest] = [pauses.len() / 2, pauses.len() - 1].map(|at| pauses[at].as_millis());
        say(&format!("| {role} | {front} | {} | {median} | {longest} |", pauses.len()));
    }
    say(&format!("{all} records acknowledged, each read back once and in order"));
    Ok(())
}
