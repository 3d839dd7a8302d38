use proptest::prelude::*;
use proptest::sample::Index;
use types::record::Record;

use super::*;

const MAX: usize = 1024 * 1024;
const WAYS: [Compression; 2] = [Compression::Lz4, Compression::Zstd];

fn records(count: u32, value: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    for number in 0..count {
        let key = Some(Bytes::from(number.to_string()));
        let value = Bytes::copy_from_slice(value);
        Record { key, value, timestamp: 7, headers: Vec::new() }.encode(&mut out);
    }
    out.freeze()
}

fn way() -> impl Strategy<Value = Compression> {
    prop_oneof![Just(Compression::Lz4), Just(Compression::Zstd)]
}

/// Bytes that can be packed: pieces, each repeated.
fn plain() -> impl Strategy<Value = Vec<u8>> {
    let piece = (prop::collection::vec(any::<u8>(), 1..30), 1..40_usize);
    prop::collection::vec(piece, 1..20)
        .prop_map(|pieces| pieces.into_iter().flat_map(|(piece, times)| piece.repeat(times)).collect())
}

/// The same with another plain length.
fn saying(packed: &Bytes, bytes: usize) -> Bytes {
    let head = u32::try_from(bytes).unwrap().to_be_bytes();
    Bytes::from([&head[..], &packed[HEAD_BYTES..]].concat())
}

#[test]
fn what_is_no_gain_or_not_wanted_is_not_packed() {
    assert_eq!(pack(Compression::None, &[0; 1000]), None);
    for way in WAYS {
        assert_eq!(pack(way, b""), None);
        assert_eq!(pack(way, b"short"), None);
        assert!(pack(way, &[0; 1000]).unwrap().len() < 100);
    }
    let plain = Bytes::from_static(b"as they are");
    assert_eq!(unpack(Compression::None, &plain, 1), Ok(plain.clone()));
    assert_eq!(plain_len(Compression::None, &plain, 1), Ok(plain.len()));
}

#[test]
fn a_batch_holds_exactly_the_records_it_says() {
    for way in WAYS {
        let packed = pack(way, &records(50, b"value")).unwrap();
        assert_eq!(check(way, &packed, 50, MAX), Ok(()));
        for other in [0, 1, 49, 51, u32::MAX] {
            assert_eq!(check(way, &packed, other, MAX), Err(Error::OtherRecords), "{other}");
        }
        let noise = pack(way, &[1; 5000]).unwrap();
        assert_eq!(check(way, &noise, 5, MAX), Err(Error::OtherRecords));
    }
}

#[test]
fn a_lie_about_the_length_is_refused() {
    for way in WAYS {
        let plain = records(50, b"value");
        let packed = pack(way, &plain).unwrap();
        for lie in [0, 1, plain.len() - 1, plain.len() + 1, MAX] {
            assert!(unpack(way, &saying(&packed, lie), MAX).is_err(), "{lie}");
        }
        let too_large = Error::TooLarge { bytes: plain.len(), max: plain.len() - 1 };
        assert_eq!(unpack(way, &packed, plain.len() - 1), Err(too_large));
        assert_eq!(unpack(way, &packed, plain.len()), Ok(plain));
    }
}

#[test]
fn a_bomb_is_refused_by_what_it_says() {
    const MAX: usize = limits::BATCH_PLAIN_BYTES_MAX * 3 / 4;
    let huge = vec![0; limits::BATCH_PLAIN_BYTES_MAX];
    for way in WAYS {
        let bomb = pack(way, &huge).unwrap();
        assert!(bomb.len() < huge.len() / 200, "{way:?}");
        let refused = Err(Error::TooLarge { bytes: huge.len(), max: MAX });
        assert_eq!(check(way, &bomb, 1, MAX), refused);
        // One that says less is found out once it has filled what it said.
        assert_eq!(unpack(way, &saying(&bomb, MAX), MAX), Err(Error::Undecodable(way)));
        // So few bytes cannot come to so much: nothing is unpacked to see that.
        assert_eq!(plain_len(way, &saying(&bomb.slice(..20), MAX), MAX), Err(Error::Undecodable(way)));
    }
}

#[test]
fn more_than_one_batch_may_hold_is_not_packed() {
    let most = vec![0; limits::BATCH_PLAIN_BYTES_MAX + 1];
    for way in WAYS {
        assert_eq!(pack(way, &most), None);
        assert!(pack(way, &most[1..]).is_some());
    }
}

/// What is stored is read for as long as there are brokers: bytes that an earlier build packed must unpack.
#[test]
fn packed_bytes_are_frozen() {
    let plain = records(3, b"the same value again and again");
    let lz4 = include_bytes!("golden/lz4.bin");
    let zstd = include_bytes!("golden/zstd.bin");
    for (way, golden) in [(Compression::Lz4, &lz4[..]), (Compression::Zstd, &zstd[..])] {
        assert_eq!(unpack(way, &Bytes::from_static(golden), MAX), Ok(plain.clone()), "{way:?}");
    }
}

proptest! {
    #[test]
    fn packed_bytes_unpack_to_what_they_were(way in way(), plain in plain()) {
        if let Some(packed) = pack(way, &plain) {
            prop_assert!(packed.len() < plain.len());
            prop_assert_eq!(plain_len(way, &packed, plain.len()), Ok(plain.len()));
            prop_assert_eq!(unpack(way, &packed, plain.len()), Ok(Bytes::from(plain)));
        }
    }

    #[test]
    fn what_was_cut_off_does_not_unpack(way in way(), plain in plain(), cut: Index) {
        if let Some(packed) = pack(way, &plain) {
            prop_assert!(unpack(way, &packed.slice(..cut.index(packed.len())), MAX).is_err());
        }
    }

    #[test]
    fn changed_bytes_never_panic_and_never_come_to_more_than_they_say(
        way in way(), plain in plain(), changes in prop::collection::vec((any::<Index>(), any::<u8>()), 1..5),
    ) {
        let Some(packed) = pack(way, &plain) else { return Ok(()) };
        let mut changed = packed.to_vec();
        for (at, byte) in changes {
            let at = at.index(changed.len());
            changed[at] = byte;
        }
        let changed = Bytes::from(changed);
        if let Ok(unpacked) = unpack(way, &changed, MAX) {
            prop_assert_eq!(Ok(unpacked.len()), plain_len(way, &changed, MAX));
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        way in way(), bytes in prop::collection::vec(any::<u8>(), 0..300), says in 0..4096_u32, count: u32,
    ) {
        let hostile = Bytes::from([&says.to_be_bytes()[..], &bytes].concat());
        let checked = check(way, &hostile, count, MAX);
        prop_assert!(checked.is_err() || unpack(way, &hostile, MAX).is_ok());
        let _ = check(way, &Bytes::from(bytes), count, MAX);
    }
}

#[test]
fn nothing_travels_with_the_records_but_what_does_not_pack_may_grow() {
    let plain = records(3, &[7; 500]);
    let packed = pack(Compression::Zstd, &plain).unwrap();
    // A frame that Zstandard skips.
    let padded = |bytes: u32| {
        let skipped =
            [&[0x50, 0x2A, 0x4D, 0x18][..], &bytes.to_le_bytes(), &vec![0; bytes as usize]].concat();
        Bytes::from([&packed[..], &skipped].concat())
    };
    let as_large_as_plain = u32::try_from(plain.len() - packed.len()).unwrap();
    assert_eq!(check(Compression::Zstd, &padded(as_large_as_plain + 200), 3, MAX), Ok(()));
    assert_eq!(check(Compression::Zstd, &padded(as_large_as_plain + 300), 3, MAX), Err(Error::Padded));
}
