//! Tests what consumers see when a segment's only replica is corrupt.

use crate::process::Fixture;
use crate::process::raw::{self, RawClient};
use wire::{ApiKey, Payload, Request, Response};

#[test]
fn skipped_corrupt_records_are_reported_to_clients_that_opt_in() {
    let fixture = Fixture::new();
    // The first segment is sealed by the time the second accepts a record.
    for values in [&["first", "second", "third"][..], &["fourth"]] {
        let broker = fixture.start();
        let mut raw = RawClient::logged_in(&fixture, "admin");
        raw.request(1, &raw::create("t"));
        raw.reply();
        for value in values {
            raw.request(2, &raw::produce("t", &[value]));
            assert!(raw.reply().ok);
        }
        assert!(broker.stop().success());
    }
    fixture.corrupt_record(b"second");
    let mut broker = fixture.start();
    ["corrupt", "no intact replica", "quarantined"].into_iter().for_each(|part| broker.allow_log(part));

    let port = fixture.port.to_string();
    for command in [&["consume", "t"][..], &["subscribe", "t", "--group", "g", "--limit", "3"]] {
        let output = fixture.command(&[command, &["--port", &port]].concat()).output().unwrap();
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(
            output.status.success() && stdout.contains("third") && !stdout.contains("econd"),
            "{output:?}"
        );
        assert!(stderr.contains("warning: topic t: 1 unread record was lost"), "{output:?}");
    }

    // A client that does not opt in through `hello` gets no loss count.
    let mut raw = RawClient::logged_in(&fixture, "admin");
    let Request::Fetch(fetch) = raw::fetch("t", 0) else { unreachable!() };
    raw.request(1, &Request::FetchCompressed(fetch));
    let Ok(Response::Ok(Payload::CompressedBatches(page))) = raw.reply().decode(ApiKey::FetchCompressed)
    else {
        panic!("no page")
    };
    assert_eq!((page.count(), page.lost), (3, 0));

    // With the setting, it gets an error at the gap.
    assert!(broker.stop().success());
    let fixture = fixture.with("MALACHI_STOP_AT_DATA_LOSS", "true");
    let mut broker = fixture.start();
    ["corrupt", "no intact replica", "quarantined"].into_iter().for_each(|part| broker.allow_log(part));
    for command in [&["consume", "t"][..], &["subscribe", "t", "--group", "h"]] {
        let output = fixture.command(&[command, &["--port", &port]].concat()).output().unwrap();
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(stdout.contains("first") && !stdout.contains("third"), "{output:?}");
        assert!(!output.status.success() && stderr.contains("data_loss"), "{output:?}");
    }
    crate::explain::wait_told(&fixture, "explain range t 0", &["data_loss"]);
}
