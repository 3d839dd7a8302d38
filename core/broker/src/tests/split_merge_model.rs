//! Property test: positions stay exact over any sequence of splits and merges (P-38, INV-10, INV-42).

use types::collections::SortedMap;
use wire::response::TopicInfo;

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    /// Produces one record per element, with that key or none.
    Produce(Vec<Option<u8>>),
    /// The n-th active range is split.
    Split(usize),
    /// The n-th active range is merged with its buddy, if that is active.
    Merge(usize),
    /// A reader fetches at most `max` records, and commits them if it is a consumer group.
    Read {
        reader: usize,
        max: u32,
    },
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => prop::collection::vec(prop::option::weighted(0.9, 0_u8..12), 1..8).prop_map(Step::Produce),
        2 => (0_usize..32).prop_map(Step::Split),
        2 => (0_usize..32).prop_map(Step::Merge),
        4 => (0_usize..3, 1_u32..12).prop_map(|(reader, max)| Step::Read { reader, max }),
        1 => Just(Step::Restart),
    ]
}

/// A reader and the records it has received, in order.
#[derive(Default)]
struct Reader {
    cursor: Option<Bytes>,
    received: Vec<String>,
}

struct World {
    broker: TestBroker,
    produced: Vec<String>,
    readers: [Reader; 3],
}

impl World {
    fn new() -> Self {
        let mut broker = TestBroker::with(|config| config.segment_bytes = 400);
        let create = Request::Wire(wire::Request::CreateTopic { topic: name("t"), keyspace_bits: 4 });
        assert_eq!(broker.call(create), Reply::DONE);
        Self { broker, produced: Vec::new(), readers: Default::default() }
    }

    /// The active ranges as `(range, key start, key end)`, in key order.
    fn active(&mut self) -> Vec<(u64, u64, u64)> {
        let request = wire::Request::DescribeTopic { topic: name("t"), from_range: 0, max: 1000 };
        let Reply::Ok(Payload::Topic(TopicInfo { ranges, more: false, .. })) = self.broker.call(request)
        else {
            panic!()
        };
        let active = ranges.into_iter().filter(|range| range.state == wire::response::RangeState::Active);
        let mut active: Vec<_> = active.map(|range| (range.key_start, range.key_end, range.range)).collect();
        active.sort_unstable();
        active.into_iter().map(|(start, end, range)| (range, start, end)).collect()
    }

    fn produce(&mut self, keys: &[Option<u8>]) {
        let mut out = BytesMut::new();
        for key in keys {
            let value =
                format!("{}:{}", key.map_or("-".to_owned(), |key| key.to_string()), self.produced.len());
            let key = key.map(|key| Bytes::copy_from_slice(&[key]));
            Record { key, value: value.clone().into(), timestamp: 0, headers: Vec::new() }.encode(&mut out);
            self.produced.push(value);
        }
        let count = u32::try_from(keys.len()).unwrap();
        let reply = self.broker.call(Request::Produce(Produce::new(name("t"), out.freeze(), count)));
        assert_eq!(reply, produced(count));
    }

    /// Fetches one page and returns its size. Readers 0 and 1 use cursors; reader 2 is a group that commits
    /// every page.
    fn read(&mut self, reader: usize, max: u32) -> usize {
        let request = match reader {
            2 => Fetch { group: name("g"), max, ..fetch("t") },
            _ => Fetch { cursor: self.readers[reader].cursor.clone(), max, ..fetch("t") },
        };
        let page = self.broker.fetch_page(request);
        if reader == 2 {
            assert_eq!(self.broker.call(commit("t", "g", &page.cursor)), Reply::DONE);
        }
        let count = page.values.len();
        self.readers[reader].cursor = Some(page.cursor);
        self.readers[reader].received.extend(page.values);
        count
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Produce(keys) => self.produce(keys),
            Step::Split(nth) => {
                let active = self.active();
                let (range, start, end) = active[nth % active.len()];
                let reply = self.broker.call(split(range));
                match end - start {
                    1 => assert_eq!(reply, failed(Reason::CannotSplit)),
                    _ => assert!(matches!(reply, Reply::Ok(Payload::Split { .. })), "{reply:?}"),
                }
            }
            Step::Merge(nth) => {
                let active = self.active();
                let (range, start, end) = active[nth % active.len()];
                let size = end - start;
                let buddy =
                    active.iter().find(|(_, other, end)| *other == start ^ size && end - other == size);
                if let Some((buddy, ..)) = buddy {
                    let reply = self.broker.call(merge(range, *buddy));
                    assert!(matches!(reply, Reply::Ok(Payload::Merged(_))), "{reply:?}");
                }
            }
            Step::Read { reader, max } => {
                self.read(*reader, *max);
            }
            Step::Restart => self.broker.restart(),
        }
    }

    /// Drains every reader and checks that it received each record exactly once, in per-key order.
    fn finish(mut self) {
        for reader in 0..3 {
            while self.read(reader, 7) > 0 {}
            let received = std::mem::take(&mut self.readers[reader].received);
            assert_eq!(by_key(&received), by_key(&self.produced), "reader {reader}");
        }
    }
}

/// Groups values by key, in order. Keyless records have no defined order, so they are sorted.
fn by_key(values: &[String]) -> SortedMap<String, Vec<String>> {
    let mut keys: SortedMap<String, Vec<String>> = SortedMap::new();
    for value in values {
        let (key, _) = value.split_once(':').unwrap();
        keys.entry(key.to_owned()).or_default().push(value.clone());
    }
    if let Some(keyless) = keys.get_mut("-") {
        keyless.sort();
    }
    keys
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]
    #[test]
    fn every_reader_gets_every_record_once_in_key_order(
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let mut world = World::new();
        for step in &steps {
            world.run(step);
        }
        world.finish();
    }
}
