use proptest::prelude::*;
use proptest::sample::Index;
use types::record::Record;

use super::*;

const MAX: usize = 1024 * 1024;
const CODECS: [Compression; 2] = [Compression::Lz4, Compression::Zstd];

fn records(count: u32, value: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    for number in 0..count {
        let key = Some(Bytes::from(number.to_string()));
        let value = Bytes::copy_from_slice(value);
        Record { key, value, timestamp: 7, headers: Vec::new() }.encode(&mut out);
    }
    out.freeze()
}

fn codec() -> impl Strategy<Value = Compression> {
    prop_oneof![Just(Compression::Lz4), Just(Compression::Zstd)]
}

/// Generates compressible data from repeated chunks.
fn compressible() -> impl Strategy<Value = Vec<u8>> {
    let chunk = (prop::collection::vec(any::<u8>(), 1..30), 1..40_usize);
    prop::collection::vec(chunk, 1..20)
        .prop_map(|chunks| chunks.into_iter().flat_map(|(chunk, times)| chunk.repeat(times)).collect())
}

/// Replaces the declared uncompressed length.
fn with_declared_len(compressed: &Bytes, bytes: usize) -> Bytes {
    let header = u32::try_from(bytes).unwrap().to_be_bytes();
    Bytes::from([&header[..], &compressed[HEADER_BYTES..]].concat())
}

#[test]
fn compression_is_skipped_when_disabled_or_useless() {
    assert_eq!(compress(Compression::None, &[0; 1000]), None);
    for codec in CODECS {
        assert_eq!(compress(codec, b""), None);
        assert_eq!(compress(codec, b"short"), None);
        assert!(compress(codec, &[0; 1000]).unwrap().len() < 100);
    }
    let uncompressed = Bytes::from_static(b"as they are");
    assert_eq!(decompress(Compression::None, &uncompressed, 1), Ok(uncompressed.clone()));
    assert_eq!(uncompressed_len(Compression::None, &uncompressed, 1), Ok(uncompressed.len()));
}

#[test]
fn record_count_must_match() {
    for codec in CODECS {
        let compressed = compress(codec, &records(50, b"value")).unwrap();
        let plain = decompress(codec, &compressed, MAX).unwrap();
        let value_bytes = RecordScanner::new(&plain).map(|span| span.unwrap().value_bytes).sum();
        assert_eq!(check(codec, &compressed, 50, MAX), Ok((plain.clone(), value_bytes)));
        for other in [0, 1, 49, 51, u32::MAX] {
            assert_eq!(check(codec, &compressed, other, MAX), Err(Error::RecordMismatch), "{other}");
        }
        let noise = compress(codec, &[1; 5000]).unwrap();
        assert_eq!(check(codec, &noise, 5, MAX), Err(Error::RecordMismatch));
    }
}

#[test]
fn wrong_declared_length_is_rejected() {
    for codec in CODECS {
        let uncompressed = records(50, b"value");
        let compressed = compress(codec, &uncompressed).unwrap();
        for wrong_len in [0, 1, uncompressed.len() - 1, uncompressed.len() + 1, MAX] {
            assert!(
                decompress(codec, &with_declared_len(&compressed, wrong_len), MAX).is_err(),
                "{wrong_len}"
            );
        }
        let too_large = Error::TooLarge { bytes: uncompressed.len(), max: uncompressed.len() - 1 };
        assert_eq!(decompress(codec, &compressed, uncompressed.len() - 1), Err(too_large));
        assert_eq!(decompress(codec, &compressed, uncompressed.len()), Ok(uncompressed));
    }
}

#[test]
fn decompression_bomb_is_rejected() {
    const MAX: usize = limits::BATCH_UNCOMPRESSED_BYTES_MAX * 3 / 4;
    let huge = vec![0; limits::BATCH_UNCOMPRESSED_BYTES_MAX];
    for codec in CODECS {
        let bomb = compress(codec, &huge).unwrap();
        assert!(bomb.len() < huge.len() / 200, "{codec:?}");
        let refused = Err(Error::TooLarge { bytes: huge.len(), max: MAX });
        assert_eq!(check(codec, &bomb, 1, MAX), refused);
        // An understated length is detected when the output buffer fills up.
        assert_eq!(decompress(codec, &with_declared_len(&bomb, MAX), MAX), Err(Error::Undecodable(codec)));
        // An impossible compression ratio is detected without decompressing.
        assert_eq!(
            uncompressed_len(codec, &with_declared_len(&bomb.slice(..20), MAX), MAX),
            Err(Error::Undecodable(codec))
        );
    }
}

#[test]
fn oversized_batch_is_not_compressed() {
    let oversized = vec![0; limits::BATCH_UNCOMPRESSED_BYTES_MAX + 1];
    for codec in CODECS {
        assert_eq!(compress(codec, &oversized), None);
        assert!(compress(codec, &oversized[1..]).is_some());
    }
}

/// Stored data outlives releases: batches compressed by an earlier build must still decompress.
#[test]
fn compressed_bytes_are_frozen() {
    let uncompressed = records(3, b"the same value again and again");
    let lz4 = include_bytes!("golden/lz4.bin");
    let zstd = include_bytes!("golden/zstd.bin");
    for (codec, golden) in [(Compression::Lz4, &lz4[..]), (Compression::Zstd, &zstd[..])] {
        assert_eq!(
            decompress(codec, &Bytes::from_static(golden), MAX),
            Ok(uncompressed.clone()),
            "{codec:?}"
        );
    }
}

proptest! {
    #[test]
    fn compression_round_trips(codec in codec(), uncompressed in compressible()) {
        if let Some(compressed) = compress(codec, &uncompressed) {
            prop_assert!(compressed.len() < uncompressed.len());
            prop_assert_eq!(uncompressed_len(codec, &compressed, uncompressed.len()), Ok(uncompressed.len()));
            prop_assert_eq!(decompress(codec, &compressed, uncompressed.len()), Ok(Bytes::from(uncompressed)));
        }
    }

    #[test]
    fn truncated_data_is_rejected(codec in codec(), uncompressed in compressible(), cut: Index) {
        if let Some(compressed) = compress(codec, &uncompressed) {
            prop_assert!(decompress(codec, &compressed.slice(..cut.index(compressed.len())), MAX).is_err());
        }
    }

    #[test]
    fn corrupt_data_never_panics_or_exceeds_declared_length(
        codec in codec(), uncompressed in compressible(), changes in prop::collection::vec((any::<Index>(), any::<u8>()), 1..5),
    ) {
        let Some(compressed) = compress(codec, &uncompressed) else { return Ok(()) };
        let mut changed = compressed.to_vec();
        for (at, byte) in changes {
            let at = at.index(changed.len());
            changed[at] = byte;
        }
        let changed = Bytes::from(changed);
        if let Ok(decompressed) = decompress(codec, &changed, MAX) {
            prop_assert_eq!(Ok(decompressed.len()), uncompressed_len(codec, &changed, MAX));
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        codec in codec(), bytes in prop::collection::vec(any::<u8>(), 0..300), declared in 0..4096_u32, count: u32,
    ) {
        let hostile = Bytes::from([&declared.to_be_bytes()[..], &bytes].concat());
        let checked = check(codec, &hostile, count, MAX);
        prop_assert!(checked.is_err() || decompress(codec, &hostile, MAX).is_ok());
        let _ = check(codec, &Bytes::from(bytes), count, MAX);
    }
}

#[test]
fn padding_is_rejected_but_small_expansion_is_allowed() {
    let uncompressed = records(3, &[7; 500]);
    let compressed = compress(Compression::Zstd, &uncompressed).unwrap();
    // A Zstandard skippable frame.
    let padded = |bytes: u32| {
        let skipped =
            [&[0x50, 0x2A, 0x4D, 0x18][..], &bytes.to_le_bytes(), &vec![0; bytes as usize]].concat();
        Bytes::from([&compressed[..], &skipped].concat())
    };
    let bytes_saved = u32::try_from(uncompressed.len() - compressed.len()).unwrap();
    assert_eq!(check(Compression::Zstd, &padded(bytes_saved + 200), 3, MAX).err(), None);
    assert_eq!(check(Compression::Zstd, &padded(bytes_saved + 300), 3, MAX), Err(Error::Padded));
}
