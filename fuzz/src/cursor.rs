//! A cursor that decodes must encode to the same token.
//!
//! The input is the token's body. The target adds the checksum, which the fuzzer could not guess.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use types::cursor::{Cursor, CursorMember, SpanPosition};
use types::{Generation, KeySpan, MemberName, Offset, RangeSeq, TopicId};

pub(crate) fn token(body: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode([body, &crc32fast::hash(body).to_be_bytes()].concat())
}

pub(crate) fn body(token: &[u8]) -> Vec<u8> {
    let bytes = URL_SAFE_NO_PAD.decode(token).unwrap();
    bytes[..bytes.len() - 4].to_vec()
}

pub(crate) fn run(input: &[u8]) -> bool {
    let decodes =
        |token: &[u8]| Cursor::decode(token).map(|cursor| assert_eq!(cursor.encode(), token)).is_ok();
    decodes(input) || decodes(token(input).as_bytes())
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let position = |start| SpanPosition {
        range: RangeSeq(start),
        span: KeySpan::new(start, start + 8).unwrap(),
        next: Offset(300),
    };
    let member = Some(CursorMember { member: MemberName::new(b"m").unwrap(), generation: Generation(3) });
    let cursor = Cursor { member, ..Cursor::new(TopicId(7), [0, 8, 64].map(position).to_vec()) };
    vec![body(&cursor.encode()), body(&Cursor::for_missing_topic().encode())]
}
