//! Fuzzes the client port. The broker must send only complete frames or disconnect, and must keep serving
//! other clients.

use std::io::{Read, Write};

use crate::process::Fixture;
use crate::process::raw::{
    RawClient, auth, create, fetch, frame, page, produce, stream_ack, subscribe, text, values,
};
use bytes::{Bytes, BytesMut};
use wire::Request;
use wire::response::Reply;

/// A seeded generator, so that failures are reproducible.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        // xorshift64*
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end as u64).unwrap()
    }
}

/// Valid frames of many request types, used as the fuzzing corpus.
fn frames() -> Vec<BytesMut> {
    let batch = wire::request::ProduceBatch::from_produce(wire::request::Produce::new(b"t", &[]));
    let requests = [
        create("t"),
        produce("t", &["a", "b"]),
        produce("unknown", &[]),
        fetch("t", 1),
        subscribe("t", "g", 1),
        stream_ack("t", "g", None, 1),
        stream_ack("t", "g", text("x"), 1),
        Request::LeaveGroup { topic: text("t"), group: text("g"), member: None },
        Request::CreateUser { username: text("u"), password: text("p"), permissions: vec![text("admin")] },
        Request::ChangePassword { username: text("u"), new_password: None },
        Request::ListUsers,
        Request::ListAcls { username: None },
        Request::Hello { client: None, features: u64::MAX, software: String::new() },
        Request::ListTopics { prefix: None, after: text("t"), max: u32::MAX },
        Request::DescribeTopic { topic: text("t"), from_range: u64::MAX, max: 0 },
        Request::SplitRange { topic: text("t"), range: u64::MAX },
        Request::MergeRanges { topic: text("t"), a: 0, b: 0 },
        Request::SeekTime { topic: text("t"), at_ms: u64::MAX },
        Request::ProduceBatch(batch),
        auth("admin", "admin123"),
        Request::TokenAuth { jwt: None },
    ];
    requests.iter().zip(1..).map(|(request, id)| frame(id, request)).collect()
}

/// Concatenates random frames, most of them mutated.
fn garbage(random: &mut Random, frames: &[BytesMut]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..1 + random.below(12) {
        let mut frame = frames[random.below(frames.len())].to_vec();
        match random.below(8) {
            0 => {}
            1 => frame.truncate(random.below(frame.len())),
            2 => frame.extend_from_slice(&random.next().to_be_bytes()),
            // Truncate the body but keep the length prefix consistent.
            3 => {
                frame.truncate(4 + random.below(frame.len() - 3));
                let length = u32::try_from(frame.len() - 4).unwrap();
                frame[..4].copy_from_slice(&length.to_be_bytes());
            }
            _ => {
                for _ in 0..1 + random.below(3) {
                    let index = random.below(frame.len());
                    frame[index] ^= 1 << random.below(8);
                }
            }
        }
        bytes.extend_from_slice(&frame);
    }
    bytes
}

/// Reads until the broker disconnects, checks that every frame is complete and returns the frame count.
#[track_caller]
fn count_responses(raw: &mut RawClient, seed: u64) -> usize {
    let mut rest = Vec::new();
    // A connection reset also counts as a disconnect.
    let _ = raw.0.read_to_end(&mut rest);
    let mut rest = BytesMut::from(&rest[..]);
    let mut count = 0;
    while let Some(body) = wire::frame::take(&mut rest, 1 << 24).unwrap() {
        let body: Bytes = body;
        Reply::split(body).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        count += 1;
    }
    assert!(rest.is_empty(), "seed {seed}: truncated frame: {rest:?}");
    count
}

#[test]
fn broker_survives_fuzzed_input() {
    fuzz(&Fixture::new());
}

#[test]
fn broker_on_a_shared_thread_survives_fuzzed_input() {
    fuzz(&Fixture::new().with_shared_thread());
}

fn fuzz(fixture: &Fixture) {
    let mut broker = fixture.start();
    broker.allow_log("account locked");
    let frames = frames();
    let mut responses = 0;
    for seed in 1..=150 {
        let mut random = Random(seed);
        // Every fifth connection is unauthenticated.
        let mut raw =
            if seed % 5 == 0 { RawClient::open(fixture) } else { RawClient::logged_in(fixture, "admin") };
        let garbage = garbage(&mut random, &frames);
        // The broker may have closed already.
        let _ = raw.0.write_all(&garbage);
        let _ = raw.0.shutdown(std::net::Shutdown::Write);
        responses += count_responses(&mut raw, seed);
    }
    assert!(responses > 150, "too few responses: {responses}");
    let mut raw = RawClient::logged_in(fixture, "admin");
    raw.request(2, &create("after"));
    assert!(raw.reply().ok);
    raw.request(3, &produce("after", &["still here"]));
    assert!(raw.reply().ok);
    raw.request(4, &fetch("after", 0));
    assert_eq!(values(&page(raw.reply())), ["still here"]);
    assert!(broker.stop().success());
}
