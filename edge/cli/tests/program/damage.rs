//! What a reader is told of records that the only copy has lost.

use crate::process::Place;
use crate::process::raw::{self, Raw};
use wire::{ApiKey, Payload, Request, Response};

#[test]
fn whoever_is_moved_over_damage_is_told_if_it_understands() {
    let place = Place::new();
    // The first segment has ended when the second takes a record.
    for values in [&["first", "second", "third"][..], &["fourth"]] {
        let broker = place.start();
        let mut raw = Raw::logged_in(&place, "admin");
        raw.request(1, &raw::create("t"));
        raw.reply();
        for value in values {
            raw.request(2, &raw::produce("t", &[value]));
            assert!(raw.reply().ok);
        }
        assert!(broker.stop().success());
    }
    place.rot(b"second");
    let mut broker = place.start();
    ["damaged", "no copy has intact", "out of service"].into_iter().for_each(|part| broker.expect(part));

    let port = place.port.to_string();
    for command in [&["consume", "t"][..], &["subscribe", "t", "--group", "g", "--limit", "3"]] {
        let output = place.command_of(&[command, &["--port", &port]].concat()).output().unwrap();
        let [read, said] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(output.status.success() && read.contains("third") && !read.contains("econd"), "{output:?}");
        assert!(said.contains("warning: up to 1 records of t were passed over"), "{output:?}");
    }

    // Without a `hello` that says so, the answer is what it always was.
    let mut raw = Raw::logged_in(&place, "admin");
    let Request::Fetch(fetch) = raw::fetch("t", 0) else { unreachable!() };
    raw.request(1, &Request::FetchPacked(fetch));
    let Ok(Response::Ok(Payload::Packed(page))) = raw.reply().decode(ApiKey::FetchPacked) else {
        panic!("no page")
    };
    assert_eq!((page.count(), page.lost), (3, 0));
}
