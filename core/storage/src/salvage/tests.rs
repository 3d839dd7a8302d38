//! Tests salvage on logs of three frames with two records each.

use types::{Epoch, RangeId, RangeSeq, SegmentSeq, TopicId, WallTime};

use super::*;
use crate::format::batch::{Flags, Nonce, Producer};

const SEGMENT: SegmentId =
    SegmentId { range: RangeId { topic: TopicId(1), seq: RangeSeq(0) }, seq: SegmentSeq(0) };
const FRAME: usize = 100;

fn active() -> Meta {
    Meta::new(SEGMENT, Offset(0), Nonce(7 << 40), Epoch(1))
}

fn sealed() -> Meta {
    Meta { durable_position: 300, durable_end: Offset(6), sealed_at: Some(WallTime(1)), ..active() }
}

fn log(frame_bytes: usize, durable_before: [u64; 3]) -> Vec<u8> {
    let payload = vec![1; frame_bytes - HEADER_BYTES];
    let frames = [0, 1, 2].map(|n| {
        let header = Header {
            flags: Flags::default(),
            payload_len: payload.len() as u32,
            record_count: 2,
            base_offset: Offset(2 * n as u64),
            append_time: WallTime(1),
            epoch: Epoch(1),
            producer: Producer::default(),
            payload_crc: Seed::of(SEGMENT).crc(&payload),
        };
        [&header.encode(active().identity(), durable_before[n])[..], &payload].concat()
    });
    frames.concat()
}

fn salvage(meta: Option<Meta>, journal: &Journal, log: &[u8]) -> Vec<String> {
    let replica = Replica { segment: SEGMENT, base: Offset(0), meta, committed_end: Offset(0) };
    let read = |at: u64, buffer: &mut [u8]| {
        let rest = log.get(at as usize..).unwrap_or_default();
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
    };
    let describe = |item| match item {
        Item::Batch(batch) => batch.header.base_offset.to_string(),
        Item::Gap { start, end: Some(end), bytes } => format!("{start}..{end} at {bytes:?}"),
        Item::Gap { start, end: None, bytes } => format!("{start}.. at {bytes:?}"),
        Item::TornTail => "torn".to_owned(),
    };
    Salvage::new(replica, journal, log.len() as u64, read).map(describe).collect()
}

#[test]
fn any_flipped_byte_or_truncation_gives_the_exact_gap() {
    for at in 0..3 * FRAME {
        let mut log = log(FRAME, [0; 3]);
        let n = at / FRAME;
        log[at] ^= 1;
        let mut expected = ["0", "2", "4"].map(String::from);
        expected[n] = format!("{}..{} at {:?}", 2 * n, 2 * n + 2, n * FRAME..(n + 1) * FRAME);
        assert_eq!(salvage(Some(sealed()), &Journal::default(), &log), expected);
        expected[n] = format!("{}..6 at {}..300", 2 * n, n * FRAME);
        assert_eq!(salvage(Some(sealed()), &Journal::default(), &log[..at]), expected[..=n]);
    }
}

#[test]
fn only_damage_above_the_watermark_is_a_torn_write() {
    let damaged = |meta, durable_before| {
        let mut log = log(FRAME, durable_before);
        log[5] ^= 1;
        salvage(meta, &Journal::default(), &log)
    };
    assert_eq!(damaged(Some(active()), [0; 3]), ["torn"]);
    assert_eq!(damaged(Some(active()), [0, 0, 200]), ["0..2 at 0..100", "2", "4"]);
    assert_eq!(damaged(None, [0; 3]), ["0..2 at 0..100", "2", "4"]);
}

#[test]
fn header_is_found_across_a_window_boundary() {
    for frame_bytes in [SCAN_WINDOW_BYTES - 1, SCAN_WINDOW_BYTES, SCAN_WINDOW_BYTES + 100] {
        let mut log = log(frame_bytes, [0; 3]);
        log[0] = 0;
        assert_eq!(salvage(None, &Journal::default(), &log)[1..], ["2", "4"]);
    }
}

#[test]
fn journal_extends_only_its_own_replica_and_reveals_lost_frames() {
    let log = Bytes::from(log(FRAME, [0; 3]));
    for (nonce, expected) in [(7 << 40, &["0", "2", "4.. at 200..300"][..]), (8, &["0"])] {
        let mut journal = Journal::default();
        let replay = journal.0.segments.entry(SEGMENT).or_default().entry(Nonce(nonce)).or_default();
        replay.patches.push(Patch { position: 100, bytes: log.slice(100..200) });
        replay.durable_end = 300;
        assert_eq!(salvage(Some(active()), &journal, &log[..FRAME]), expected);
    }
}

#[test]
fn rebuilt_meta_reads_the_log_and_claims_only_a_recorded_end() {
    let rebuild = |seal, journal: &Journal, log: &[u8]| {
        let read = |at: u64, buffer: &mut [u8]| {
            buffer.iter_mut().zip(log.iter().skip(at as usize)).for_each(|(to, from)| *to = *from);
        };
        let meta = rebuild_meta((SEGMENT, Offset(0)), seal, journal, log.len() as u64, read);
        assert_eq!(meta.end_unknown, meta.sealed_at.is_none());
        (meta.sealed_at.is_some(), meta.quarantined.is_some(), salvage(Some(meta), journal, log).join(","))
    };
    let mut log = log(FRAME, [0; 3]);
    let mut journal = Journal::default();
    let seal = Some((Offset(6), 300));
    assert_eq!(rebuild(seal, &journal, &log), (true, false, "0,2,4".into()));
    assert_eq!(rebuild(seal, &journal, &log[..250]), (true, true, "0,2,4..6 at 200..300".into()));
    assert_eq!(rebuild(Some((Offset(2), 100)), &journal, &log), (false, true, "0,2,4".into()));
    // The first frame's local checksum now implies another nonce.
    log[70] ^= 1;
    let unsealed = (false, true, "0..2 at 0..100,2,4".to_owned());
    assert_eq!(rebuild(None, &journal, &log), unsealed);
    let replay = journal.0.segments.entry(SEGMENT).or_default().entry(active().nonce).or_default();
    replay.patches.push(Patch { position: 200, bytes: log.split_off(200).into() });
    assert_eq!(rebuild(seal, &journal, &log), unsealed);
}
