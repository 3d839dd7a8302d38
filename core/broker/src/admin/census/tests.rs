//! Golden vectors for the census messages, checked by both encoding and decoding. Spaces separate fields.

#![allow(clippy::unwrap_used)]

use types::{RaftIndex, TopicId};
use wire::response::{TopicState, TopicSummary};

use super::question::Usage;
use super::*;
use crate::api::session::Session;
use crate::metadata::summaries::Summary;

const NODE: &str = "00000000000000000000000000000005";
const TOPIC: &str = "00000000000000000000000000000006";
const SESSION: &str = "000000026d65 0000000000000009 00";

#[track_caller]
fn assert_golden<T: Codec + std::fmt::Debug>(value: &T, hex: &str) {
    let hex = hex.replace(' ', "");
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let bytes: Bytes = (0..hex.len()).step_by(2).map(byte).collect();
    assert_eq!(format!("{:x}", value.to_bytes()), hex, "{value:?}");
    assert_eq!(format!("{:?}", T::from_bytes(bytes).unwrap()), format!("{value:?}"));
}

#[test]
fn requests_match_their_golden_bytes() {
    let node = NodeId(5);
    let topic = TopicId(6);
    let session = || Session::new("me".into(), 9);
    let topics = Question::Topics { session: session(), prefix: Some("p".into()), after: None, max: 7 };
    let groups = Question::Groups { session: session(), topic, after: Some("g".into()), max: 7 };
    for (question, hex) in [
        (Question::Summary, "00".into()),
        (topics, format!("01 {SESSION} 010000000170 00 00000007")),
        (Question::Policies, "02".into()),
        (Question::Usage { node }, format!("03 {NODE}")),
        (Question::Stop { node }, format!("04 {NODE}")),
        (Question::Topic { topic }, format!("05 {TOPIC}")),
        (groups, format!("06 {SESSION} {TOPIC} 010000000167 00000007")),
        (Question::Export { topic }, format!("07 {TOPIC}")),
    ] {
        let vnodes = [VnodeId(2)].into();
        let request = Request { question, vnodes, needs_barrier: true, cluster_index: RaftIndex(3) };
        assert_golden(&(TAG, request), &format!("82 {hex} 00000001 0000000000000002 01 0000000000000003"));
    }
}

#[test]
fn responses_match_their_golden_bytes() {
    assert_golden(&Response::default(), &"00".repeat(12 * 4 + 8 * 8 + 1));
    let covered = Coverage { tokens: Some(TokenRange { after: 3, upto: 4 }), fence: Some(FenceToken(5)) };
    let vnodes = [(VnodeId(1), covered), (VnodeId(2), Coverage { tokens: None, fence: None })].into();
    let summary = Summary {
        topics: 2,
        leaf_ranges: 3,
        footprint: metadata::vnode::Footprint { topics: 3, ranges: 4 },
        nodes: vec![(NodeId(5), 6, 7)],
        is_reassigning: true,
    };
    let topic = TopicSummary {
        name: "t".into(),
        state: TopicState::Sealed,
        keyspace_bits: 2,
        ranges: 3,
        active_ranges: 4,
        segments: 5,
        bytes: 6,
        groups: 7,
    };
    let found = Findings {
        summaries: [(VnodeId(1), summary)].into(),
        topics: [("t".into(), topic)].into(),
        names: ["g".into()].into(),
        usage: Usage { at_risk: 1, replicas: 2, prepared: 3, primary: 4 },
        demands: Box::default(),
        export: Some("x".into()),
        rows: [].into(),
    };
    let hex = format!(
        "00000002 0000000000000001 010000000300000004 010000000000000005 0000000000000002 00 00 \
         00000001 0000000000000001 00000002 00000003 0000000000000003 0000000000000004 \
         00000001 {NODE} 0000000000000006 0000000000000007 01 \
         00000001 0000000174 010000000174 01 02 00000003 00000004 00000005 0000000000000006 00000007 \
         00000001 0000000167 \
         0000000000000001 0000000000000002 0000000000000003 0000000000000004 \
         0000000000000000 00000000 0000000000000000 00000000 \
         0000000000000000 00000000 0000000000000000 00000000 00000000 00000000 00000000 \
         010000000178 00000000"
    );
    assert_golden(&Response { vnodes, found }, &hex);
}
