//! Records that no copy has intact any more.

use types::Offset;

use super::*;
use crate::event::OfCluster;
use wire::request::Subject;

/// Bytes of a batch of two records of one byte each.
const BATCH: usize = 72 + 2 * 18;

/// A topic with an ended segment of five batches of two, and a record behind it.
fn with_ended() -> Bench {
    let mut bench = Bench::with_topic();
    for pair in ["ab", "cd", "ef", "gh", "ij"] {
        assert_eq!(bench.ask(produce("t", &[&pair[..1], &pair[1..]])), Reply::Stored(2));
    }
    bench.restart();
    assert_eq!(bench.ask(produce("t", &["k"])), Reply::Stored(1));
    bench.restart();
    bench.notices.clear();
    bench
}

impl Bench {
    /// Damages a byte of a batch of the first segment.
    fn harm(&mut self, batch: usize, byte: usize) {
        self.log.flip("s0/00000000000000000000.log", batch * BATCH + byte);
    }

    fn all(&mut self) -> String {
        let (mut values, mut cursor) = (String::new(), None);
        loop {
            let page = self.page(Fetch { cursor: cursor.clone(), ..fetch("t") });
            if page.values.is_empty() {
                return values;
            }
            values.extend(page.values.iter().map(String::as_str));
            cursor = Some(page.cursor);
        }
    }

    /// Offsets that readers were told are damaged.
    fn passed_by(&self) -> Vec<(u64, u64)> {
        let of = |notice: &Notice| match notice {
            Notice::Upkeep(crate::upkeep::Notice::Skipped { to, offsets, lost, .. }) => {
                assert_eq!(offsets, lost);
                Some((to.0 - offsets, to.0))
            }
            _ => None,
        };
        self.notices.iter().filter_map(of).collect()
    }
}

#[test]
fn readers_go_on_behind_what_is_damaged_in_the_only_copy() {
    // In what is written of the records, and in what says how many there are.
    for byte in [80, 9] {
        let mut bench = with_ended();
        bench.harm(2, byte);
        assert_eq!(bench.all(), "abcdghijk");
        assert_eq!(bench.passed_by(), [(4, 6)]);
        // Told once, and the same to everybody.
        assert_eq!(bench.all(), "abcdghijk");
        assert_eq!(bench.passed_by(), [(4, 6)]);
        assert_eq!(bench.ask(produce("t", &["l"])), Reply::Stored(1));
        assert_eq!(bench.all(), "abcdghijkl");
    }
}

#[test]
fn every_reader_is_told_how_much_it_was_moved_over() {
    let mut bench = with_ended();
    bench.harm(2, 80);
    let mut read = |cursor, max| match bench.ask(Request::Fetch(Fetch { cursor, max, ..fetch("t") })) {
        Reply::Fetched(fetched) => (fetched.count, fetched.lost, Some(fetched.cursor)),
        reply => panic!("{reply:?}"),
    };
    for _ in 0..2 {
        let before = read(None, 3);
        let over = read(before.2, 3);
        let behind = read(over.2, 3);
        assert_eq!([(before.0, before.1), (over.0, over.1), (behind.0, behind.1)], [(3, 0), (3, 2), (3, 0)]);
    }
}

#[test]
fn the_first_the_last_and_several_may_be_damaged() {
    let mut bench = with_ended();
    bench.harm(0, 80);
    bench.harm(3, 80);
    bench.harm(4, 9);
    assert_eq!(bench.all(), "cdefk");
    let mut damaged = bench.passed_by();
    // Two in a row may be come across one after the other.
    damaged.dedup_by(|next, last| {
        let joins = next.0 == last.1;
        last.1 = if joins { next.1 } else { last.1 };
        joins
    });
    assert_eq!(damaged, [(0, 2), (6, 10)]);
}

#[test]
fn a_group_reads_on_and_commits_behind_damage() {
    let mut bench = with_ended();
    bench.harm(1, 80);
    let of_group = || Fetch { group: name("g"), max: 100, ..fetch("t") };
    let first = bench.page(of_group());
    let mut values = first.values.clone();
    let mut cursor = first.cursor;
    while values.len() < 9 {
        let page = bench.page(Fetch { cursor: Some(cursor), ..of_group() });
        assert!(!page.values.is_empty(), "{values:?}");
        values.extend(page.values);
        cursor = page.cursor;
    }
    assert_eq!(values.concat(), "abefghijk");
    assert_eq!(bench.ask(commit("t", "g", &cursor)), Reply::Committed);
    assert_eq!(bench.ask(produce("t", &["l"])), Reply::Stored(1));
    assert_eq!(bench.page(of_group()).values, ["l"]);
}

#[test]
fn a_device_that_does_not_answer_has_lost_nothing() {
    let mut bench = with_ended();
    bench.log.fail_reads = Some(ErrorKind::Io);
    assert_eq!(bench.ask(Request::Fetch(fetch("t"))), failed(Reason::Storage));
    bench.log.fail_reads = None;
    assert_eq!(bench.all(), "abcdefghijk");
    assert!(bench.passed_by().is_empty());
}

#[test]
fn whoever_asks_about_the_range_is_told_what_is_damaged() {
    let mut bench = with_ended();
    bench.harm(2, 80);
    assert_eq!(bench.all(), "abcdghijk");
    let subject = Subject::Range { topic: name("t"), range: 0 };
    let Reply::Explained(told) = bench.ask(Request::Cluster(OfCluster::Explain(subject))) else {
        panic!("it is explained")
    };
    let fact = told.facts.iter().find(|(name, _)| name == "damaged").unwrap();
    let text = std::str::from_utf8(&fact.1).unwrap();
    assert!(text.contains(&format!("offsets {} to {}", Offset(4), Offset(6))), "{text}");
}
