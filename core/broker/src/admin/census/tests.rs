//! Golden vectors for the census messages, checked by both encoding and decoding. Spaces separate fields.

#![allow(clippy::unwrap_used)]

use types::{Codec, RaftIndex, TopicId};

use super::usage::{Hosted, Usage};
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

#[track_caller]
fn assert_question<Q: Question + std::fmt::Debug>(question: &Q, kind: u8, hex: &str) {
    assert_eq!(Q::KIND, kind);
    assert_golden(question, hex);
}

#[test]
fn requests_match_their_golden_bytes() {
    let node = NodeId(5);
    let topic = TopicId(6);
    let session = || Session::new("me".into(), 9);
    let list = topics::ListTopics { session: session(), prefix: Some("p".into()), after: None, max: 7 };
    let groups = topics::ListGroups { session: session(), topic, after: Some("g".into()), max: 7 };
    assert_question(&topics::Summarize {}, 0, "");
    assert_question(&list, 1, &format!("{SESSION} 010000000170 00 00000007"));
    assert_question(&topics::BoundPolicies {}, 2, "");
    assert_question(&usage::HostedBy { node }, 3, NODE);
    assert_question(&usage::NeedsRunning { node }, 4, NODE);
    assert_question(&topics::CountGroups { topic }, 5, TOPIC);
    assert_question(&groups, 6, &format!("{SESSION} {TOPIC} 010000000167 00000007"));
    assert_question(&topics::ExportTopic { topic }, 7, TOPIC);
    let vnodes = [VnodeId(2)].into();
    let request =
        Request { kind: 7, question: "q".into(), vnodes, needs_barrier: true, cluster_index: RaftIndex(3) };
    assert_golden(&request, "07 0000000171 00000001 0000000000000002 01 0000000000000003");
}

#[test]
fn counts_add_up_over_vnodes_but_not_over_rounds() {
    let part = |replicas| Usage { replicas, ..Usage::default() }.to_bytes();
    let mut found: Usage = merge_all(vec![part(1), part(2)]).unwrap();
    assert_eq!(found.replicas, 3);
    found.merge_round(merge_all(vec![part(4)]).unwrap());
    assert_eq!(found.replicas, 4);
    assert_eq!(merge_all::<Usage>(vec![part(1), Bytes::new()]), None);
}

#[test]
fn responses_match_their_golden_bytes() {
    let covered = Coverage { tokens: Some(TokenRange { after: 3, upto: 4 }), fence: Some(FenceToken(5)) };
    let vnodes = [(VnodeId(1), covered), (VnodeId(2), Coverage { tokens: None, fence: None })].into();
    let summary = Summary {
        topics: 2,
        leaf_ranges: 3,
        footprint: metadata::vnode::Footprint { topics: 3, ranges: 4 },
        nodes: vec![(NodeId(5), 6, 7)],
        is_reassigning: true,
    };
    let found = Hosted {
        summaries: [(VnodeId(1), summary)].into(),
        usage: Usage { at_risk: 1, replicas: 2, prepared: 3, primary: 4 },
        demands: Box::default(),
    };
    let hex = format!(
        "00000001 0000000000000001 00000002 00000003 0000000000000003 0000000000000004 \
         00000001 {NODE} 0000000000000006 0000000000000007 01 \
         0000000000000001 0000000000000002 0000000000000003 0000000000000004 \
         0000000000000000 00000000 0000000000000000 00000000 \
         0000000000000000 00000000 0000000000000000 00000000 00000000 00000000 00000000"
    );
    assert_golden(&found, &hex);
    assert_golden(
        &Response { vnodes, found: "x".into() },
        "00000002 0000000000000001 010000000300000004 010000000000000005 0000000000000002 00 00 0000000178",
    );
}

#[test]
fn pages_of_the_directory_match_their_golden_bytes() {
    use crate::admin::kafka::automatic::Electable;
    use crate::admin::kafka::directory::Page;
    use crate::admin::kafka::directory_0_5::{OldPage, OldPartitions};
    use crate::admin::kafka::revisions::{Describe, Described, ListRevisions, Revision};

    fn decode<T: Codec>(hex: &str) -> T {
        let hex = hex.replace(' ', "");
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        T::from_bytes((0..hex.len()).step_by(2).map(byte).collect()).unwrap()
    }

    assert_question(&decode::<OldPartitions>("00"), 31, "00");
    assert_question(&decode::<ListRevisions>("00"), 93, "00");
    assert_question(&decode::<Describe>("00000000"), 94, "00000000");
    assert_question(&Electable {}, 84, "");
    let name = format!("{:x}", types::TopicName::new(b"t").unwrap().to_bytes());
    let topic = format!("00000000 00000001 {name} {name} {TOPIC} 03 01 00000002 00000001");
    let partition = "0000000000000004 00000001 00000007 01 00";
    let old = format!("{topic} {partition} 00");
    assert_golden(&decode::<OldPage>(&old), &old);
    let revision = "0000000000000001 0000000000000002 0000000000000003 0000000000000004 00000005";
    let listed = format!("00000000 00000001 {name} {revision} 00");
    assert_golden(&decode::<Page<Revision>>(&listed), &listed);
    let new = format!(
        "{revision} {name} {TOPIC} 03 01 00000002 00000001 {partition} \
         01 00000001 {NODE} {NODE} 01 00000001 {NODE} 00000000 01"
    );
    assert_golden(&decode::<Described>(&new), &new);
}
