use proptest::prelude::*;

use super::super::testing::RecordingSink;
use super::*;

fn feed(session: &mut Amqp, bytes: &[u8]) -> Result<RecordingSink, Error> {
    let mut sink = RecordingSink::default();
    session.buffers().1.extend_from_slice(bytes);
    session.receive(&mut sink).map(|()| sink)
}

fn method(id: (u16, u16), arguments: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    put_method(&mut out, CHANNEL, id, |out| out.extend_from_slice(arguments));
    out
}

/// Drains the outgoing buffer and returns the ids of its method frames.
fn take_sent(session: &mut Amqp) -> Vec<(u16, u16)> {
    let bytes = session.buffers.outgoing.split();
    let (mut at, mut found) = (0, Vec::new());
    while let Some((frame, used)) = Frame::parse(&bytes[at..]).unwrap() {
        let mut arguments = Arguments(frame.payload);
        if frame.kind == Kind::Method {
            found.push((arguments.u16().unwrap(), arguments.u16().unwrap()));
        }
        at += used;
    }
    assert_eq!(at, bytes.len());
    found
}

fn open_session(role: Role, queue: Queue) -> Amqp {
    let mut session = Amqp::new(role, queue);
    session.open();
    assert_eq!(&session.buffers.outgoing.split()[..], PROTOCOL_HEADER);
    let last = match role {
        Role::Create => (50, 11),
        Role::Append => (85, 11),
        Role::Read(_) | Role::Follow(_) => (60, 11),
    };
    let tune = [&2047_u16.to_be_bytes()[..], &FRAME_BYTES_MAX.to_be_bytes(), &60_u16.to_be_bytes()].concat();
    for (id, arguments) in [((10, 10), &b""[..]), ((10, 30), &tune), ((10, 41), b""), ((20, 11), b"")] {
        feed(&mut session, &method(id, arguments)).unwrap();
        assert!(!session.is_open());
    }
    assert_eq!(take_sent(&mut session), [(10, 11), (10, 31), (10, 40), (20, 10), (last.0, 10)]);
    feed(&mut session, &method(last, b"")).unwrap();
    assert!(session.is_open());
    session
}

fn confirm(tag: u64, multiple: u8) -> BytesMut {
    method((BASIC, 80), &[&tag.to_be_bytes()[..], &[multiple]].concat())
}

#[test]
fn handshake_completes_and_reports_refusals() {
    open_session(Role::Create, Queue::Quorum);
    let mut session = open_session(Role::Create, Queue::Stream);
    let closed = method((20, 40), b"\x01\x96\x04busy\0\0\0\0");
    assert_eq!(feed(&mut session, &closed).unwrap_err().to_string(), "refused: 406 busy");
    let mut small = Amqp::new(Role::Append, Queue::Quorum);
    assert!(feed(&mut small, &method((10, 30), b"\0\0\0\0\x10\0\0\0")).is_err(), "frames of 4 KiB");
}

#[test]
fn single_and_cumulative_confirms_complete_batches() {
    let mut session = open_session(Role::Append, Queue::Quorum);
    let records = Records { connection: 1, first: 7, count: 2, bytes: 100 };
    (0..3).for_each(|_| session.append(Log::FIRST, &records));
    assert_eq!(take_sent(&mut session), [(BASIC, 40); 6]);
    let mut confirmed = |tag, multiple| feed(&mut session, &confirm(tag, multiple)).unwrap().batches;
    assert_eq!((confirmed(4, 0), confirmed(3, 1), confirmed(0, 1)), (vec![], vec![0, 1], vec![2]));
    assert!(feed(&mut session, &confirm(0, 0)).is_err());
    assert!(feed(&mut session, &method((BASIC, 120), b"")).is_err(), "a nack is an error");
}

#[test]
fn a_record_is_three_frames() {
    let mut session = open_session(Role::Append, Queue::Quorum);
    let records = Records { connection: 1, first: 7, count: 1, bytes: 100 };
    session.append(Log::FIRST, &records);
    let mut value = BytesMut::new();
    records.put(0, &mut value);
    let head = b"\x01\0\x01\0\0\0\x0c\0\x3c\0\x28\0\0\0\x03log\0\xce\x02\0\x01\0\0\0\x0f\0\x3c\0\0\0\0\0\0\0\0\0\x64\x10\0\x02\xce\x03\0\x01\0\0\0\x64";
    assert_eq!(session.buffers.outgoing[..], [&head[..], &value, b"\xce"].concat());
}

fn delivery(tag: u64, pieces: &[&[u8]]) -> BytesMut {
    let mut out = method((BASIC, 60), &[b"\x09reading-1", &tag.to_be_bytes()[..], b"\0\0\x03log"].concat());
    let bytes: usize = pieces.iter().map(|piece| piece.len()).sum();
    put_frame(&mut out, Kind::Header, CHANNEL, |out| {
        out.put_u32(u32::from(BASIC) << 16);
        out.put_u64(bytes as u64);
        out.put_u16(0);
    });
    for piece in pieces {
        put_frame(&mut out, Kind::Body, CHANNEL, |out| out.extend_from_slice(piece));
    }
    out
}

#[test]
fn records_arrive_in_one_piece_or_in_several() {
    let mut session = open_session(Role::Read(4), Queue::Stream);
    session.read(Log::FIRST);
    assert_eq!(take_sent(&mut session), [(BASIC, 20)]);
    let one = delivery(1, &[b"one"]);
    assert!(feed(&mut session, &one[..one.len() - 1]).unwrap().values.is_empty());
    assert_eq!(feed(&mut session, &one[one.len() - 1..]).unwrap().values, [b"one"]);
    assert_eq!(take_sent(&mut session), []);
    let rest = [delivery(2, &[b"tw", b"o"]), delivery(3, &[])].concat();
    assert_eq!(feed(&mut session, &rest).unwrap().values, [&b"two"[..], b""]);
    assert_eq!(take_sent(&mut session), [(BASIC, 80)], "half the prefetch window is acknowledged at once");
    session.read(Log::FIRST);
    assert_eq!(take_sent(&mut session), [(BASIC, 30), (BASIC, 20)]);
    let long = delivery(4, &[b"x"]);
    let mut twice = long.clone();
    put_frame(&mut twice, Kind::Body, CHANNEL, |out| out.put_u8(0));
    assert!(feed(&mut session, &twice).is_err(), "an extra body frame is an error");
}

proptest! {
    #[test]
    fn malformed_input_does_not_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..60),
        class in prop::sample::select(vec![10_u16, 20, 50, 60, 85]),
        id in 0_u16..130,
    ) {
        for role in [Role::Create, Role::Append, Role::Read(4)] {
            let mut session = open_session(role, Queue::Quorum);
            let _ = feed(&mut session, &method((class, id), &bytes));
            let mut frames = BytesMut::new();
            put_frame(&mut frames, Kind::Header, CHANNEL, |out| out.extend_from_slice(&bytes));
            put_frame(&mut frames, Kind::Body, CHANNEL, |out| out.extend_from_slice(&bytes));
            let _ = feed(&mut open_session(role, Queue::Quorum), &frames);
        }
    }
}
