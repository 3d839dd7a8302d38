//! The codecs of Kafka record batches.
//!
//! These formats need not declare their uncompressed length, so the output grows with the data, up to the
//! caller's limit. Consumers receive a batch as it was produced, so whatever one of them would fail on, such
//! as a truncated frame, is an error here.

use std::borrow::Cow;
use std::io::{Read as _, Write as _};

use bytes::BufMut;
use lz4_flex::block::DecompressError;
use types::settings::TopicCompression;
use xxhash_rust::xxh32::xxh32;
use zstd_safe::CParameter;

/// The first output buffer has this many bytes for each byte of input.
const RATIO_GUESS: usize = 8;
/// Starts the framing of Java's Snappy library: a magic number, a version and the oldest compatible version.
const XERIAL_HEADER: &[u8; 16] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// Maximum output bytes per byte of a Snappy block.
const SNAPPY_RATIO_MAX: usize = 22;
const LZ4_MAGIC: u32 = 0x184d_2204;
/// Frame flags: version 1, independent blocks, no dictionary. Java reads nothing else.
const LZ4_REQUIRED: u8 = 0x60;
const LZ4_BLOCK_CHECKSUMS: u8 = 0x10;
const LZ4_CONTENT_SIZE: u8 = 0x08;
const LZ4_CONTENT_CHECKSUM: u8 = 0x04;
/// Set in the length of a block that is not compressed.
const LZ4_LITERAL: u32 = 1 << 31;
/// `ZSTD_error_dstSize_tooSmall`, as the library's functions return it.
const ZSTD_OUTPUT_FULL: usize = 70_usize.wrapping_neg();
/// A window of 2 MiB, as at the default level. The highest levels would otherwise allocate hundreds of megabytes.
const ZSTD_WINDOW_LOG: u32 = 21;

/// A codec, with its number in the attributes of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    None = 0,
    Gzip = 1,
    /// One raw block, or blocks in the framing of Java's library.
    Snappy = 2,
    /// One LZ4 frame.
    Lz4 = 3,
    Zstd = 4,
}

/// Why data was not decompressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the decompressed data exceeds the limit")]
    TooLarge,
    #[error("the compressed data is invalid")]
    Undecodable,
}

impl Codec {
    /// Indexed by number.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// The codec that a topic demands, if any.
    #[must_use]
    pub fn of(compression: TopicCompression) -> Option<Self> {
        match compression {
            TopicCompression::Producer => None,
            TopicCompression::Uncompressed => Some(Self::None),
            TopicCompression::Gzip { .. } => Some(Self::Gzip),
            TopicCompression::Snappy => Some(Self::Snappy),
            TopicCompression::Lz4 { .. } => Some(Self::Lz4),
            TopicCompression::Zstd { .. } => Some(Self::Zstd),
        }
    }

    /// Decompresses `data` to at most `max` bytes. Allocates at most twice that, plus the codec's fixed
    /// state.
    pub fn decompress(self, data: &[u8], max: usize) -> Result<Cow<'_, [u8]>, Error> {
        let out = match self {
            Self::None => Cow::Borrowed(data),
            Self::Gzip => gzip(data, max)?.into(),
            Self::Snappy => snappy(data, max)?.into(),
            Self::Lz4 => lz4(data, max)?.into(),
            Self::Zstd => zstd(data, max)?.into(),
        };
        if out.len() <= max { Ok(out) } else { Err(Error::TooLarge) }
    }

    /// Compresses less than 2 GiB of data at Kafka's default level.
    #[must_use]
    pub fn compress(self, data: &[u8]) -> Vec<u8> {
        let compression = match self {
            Self::None => TopicCompression::Uncompressed,
            Self::Gzip => TopicCompression::Gzip { level: -1 },
            Self::Snappy => TopicCompression::Snappy,
            Self::Lz4 => TopicCompression::Lz4 { level: TopicCompression::LZ4_FAST_LEVEL },
            Self::Zstd => TopicCompression::Zstd { level: crate::ZSTD_LEVEL },
        };
        compress(compression, data)
    }
}

/// Compresses less than 2 GiB of data as a producer does.
#[must_use]
pub fn compress(compression: TopicCompression, data: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    match compression {
        TopicCompression::Producer | TopicCompression::Uncompressed => out.put_slice(data),
        TopicCompression::Gzip { level } => {
            // The library's level 1 has fixed codes, and expands random data. Its level 2 is closest to zlib's 1.
            let level = if level == 1 { 2 } else { level.min(9) };
            let level = u32::try_from(level).map(flate2::Compression::new).unwrap_or_default();
            let mut encoder = flate2::write::GzEncoder::new(&mut out, level);
            encoder.write_all(data).and_then(|()| encoder.try_finish()).expect("a vector accepts writes");
        }
        TopicCompression::Snappy => {
            out = snap::raw::Encoder::new().compress_vec(data).expect("less than 2 GiB")
        }
        TopicCompression::Lz4 { level } => put_lz4_frame(&mut out, data, level),
        TopicCompression::Zstd { level } => {
            let mut context = zstd_safe::CCtx::create();
            context.set_parameter(CParameter::CompressionLevel(level)).expect("the library clamps the level");
            context.set_parameter(CParameter::WindowLog(ZSTD_WINDOW_LOG)).expect("the window is valid");
            out.reserve(zstd_safe::compress_bound(data.len()));
            context.compress2(&mut out, data).expect("the bound suffices");
        }
    }
    out
}

fn put_lz4_frame(out: &mut Vec<u8>, data: &[u8], level: i32) {
    let descriptor = [LZ4_REQUIRED, 0x40];
    out.put_u32_le(LZ4_MAGIC);
    out.put_slice(&descriptor);
    out.put_u8(lz4_descriptor_checksum(&descriptor));
    // The descriptor declares blocks of at most 64 KiB.
    for plain in data.chunks(63 * 1024) {
        let block = match level {
            TopicCompression::LZ4_FAST_LEVEL => lz4_flex::block::compress(plain),
            _ => crate::lz4_search::compress(plain, level),
        };
        if block.len() < plain.len() {
            out.put_u32_le(block.len() as u32);
            out.put_slice(&block);
        } else {
            out.put_u32_le(plain.len() as u32 | LZ4_LITERAL);
            out.put_slice(plain);
        }
    }
    out.put_u32_le(0);
}

fn gzip(data: &[u8], max: usize) -> Result<Vec<u8>, Error> {
    // Reading zeroes the spare capacity. The trailer's length is not verified yet, so it can only lower the guess.
    let declared = data.last_chunk::<4>().map_or(0, |trailer| u32::from_le_bytes(*trailer) as usize);
    let mut out = Vec::with_capacity(max.min(data.len() * RATIO_GUESS).min(declared));
    let mut decoder = flate2::bufread::GzDecoder::new(data);
    (&mut decoder).take(max as u64 + 1).read_to_end(&mut out).map_err(|_| Error::Undecodable)?;
    // librdkafka would ignore a second gzip member, and so skip its records.
    require(out.len() > max || decoder.get_ref().is_empty())?;
    Ok(out)
}

fn snappy(mut data: &[u8], max: usize) -> Result<Vec<u8>, Error> {
    let mut out = Vec::new();
    let mut append = |block: &[u8]| {
        let start = out.len();
        let len = snap::raw::decompress_len(block).map_err(|_| Error::Undecodable)?;
        require(len / SNAPPY_RATIO_MAX <= block.len())?;
        if len > max - start {
            return Err(Error::TooLarge);
        }
        out.resize(start + len, 0);
        require(snap::raw::Decoder::new().decompress(block, &mut out[start..]).is_ok())
    };
    // Clients disagree about the byte order of the versions.
    if data.starts_with(&XERIAL_HEADER[..8]) {
        take(&mut data, XERIAL_HEADER.len())?;
        while !data.is_empty() {
            let len = u32::from_be_bytes(fixed(&mut data)?);
            append(take(&mut data, len as usize)?)?;
        }
    } else {
        append(data)?;
    }
    Ok(out)
}

/// The frame decoder of `lz4_flex` accepts truncated frames, and zeroes the largest possible block for each
/// frame, which is 4 MiB for Go producers. So only the blocks are left to the library.
fn lz4(mut data: &[u8], max: usize) -> Result<Vec<u8>, Error> {
    let data = &mut data;
    require(fixed(data)? == LZ4_MAGIC.to_le_bytes())?;
    let descriptor = *data;
    let [flags, block_size] = fixed(data)?;
    require(flags & !(LZ4_BLOCK_CHECKSUMS | LZ4_CONTENT_SIZE | LZ4_CONTENT_CHECKSUM) == LZ4_REQUIRED)?;
    require(matches!(block_size, 0x40 | 0x50 | 0x60 | 0x70))?;
    let block_bytes_max = 256_usize << (block_size >> 3);
    let declared = if flags & LZ4_CONTENT_SIZE == 0 { 0 } else { u64::from_le_bytes(fixed(data)?) };
    let checksum = lz4_descriptor_checksum(&descriptor[..descriptor.len() - data.len()]);
    require(fixed(data)? == [checksum])?;

    let guess = max.min(data.len() * RATIO_GUESS);
    let mut out = Vec::<u8>::with_capacity(guess);
    let mut end = 0_usize;
    while let length @ 1.. = u32::from_le_bytes(fixed(data)?) {
        let block = take(data, (length & !LZ4_LITERAL) as usize)?;
        require(flags & LZ4_BLOCK_CHECKSUMS == 0 || fixed(data)? == xxh32(block, 0).to_le_bytes())?;
        // Zeroing all of the guess at once would take half as long as decompressing.
        let wanted = max.min(end + guess.min(block_bytes_max));
        out.resize(out.len().max(wanted), 0);
        let len = loop {
            match lz4_block(block, length & LZ4_LITERAL != 0, &mut out[end..]) {
                Err(Error::TooLarge) if out.len() < max => out.resize(max.min(out.len() * 4), 0),
                result => break result?,
            }
        };
        // Java takes an empty block for the end of the frame.
        require(!block.is_empty() && len.max(block.len()) <= block_bytes_max)?;
        end += len;
    }
    out.truncate(end);
    require(flags & LZ4_CONTENT_CHECKSUM == 0 || fixed(data)? == xxh32(&out, 0).to_le_bytes())?;
    require(data.is_empty() && (declared == 0 || declared == end as u64))?;
    Ok(out)
}

fn lz4_block(block: &[u8], is_literal: bool, out: &mut [u8]) -> Result<usize, Error> {
    if is_literal {
        out.get_mut(..block.len()).ok_or(Error::TooLarge)?.copy_from_slice(block);
        return Ok(block.len());
    }
    lz4_flex::block::decompress_into(block, out).map_err(|error| match error {
        DecompressError::OutputTooSmall { .. } => Error::TooLarge,
        _ => Error::Undecodable,
    })
}

fn lz4_descriptor_checksum(descriptor: &[u8]) -> u8 {
    xxh32(descriptor, 0).to_le_bytes()[1]
}

/// Decompresses in one call, because a streaming decoder allocates whatever window the frame asks for.
fn zstd(data: &[u8], max: usize) -> Result<Vec<u8>, Error> {
    // Spare capacity is not initialized, so a generous guess costs less than a second attempt.
    let mut capacity = max.min((data.len() * RATIO_GUESS).max(crate::ZSTD_BLOCK.0));
    loop {
        let mut out = Vec::with_capacity(capacity);
        match zstd_safe::decompress(&mut out, data) {
            Ok(_) => return Ok(out),
            Err(ZSTD_OUTPUT_FULL) if capacity < max => capacity = max.min(capacity * 16),
            Err(ZSTD_OUTPUT_FULL) => return Err(Error::TooLarge),
            Err(_) => return Err(Error::Undecodable),
        }
    }
}

fn require(condition: bool) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(Error::Undecodable) }
}

fn take<'a>(data: &mut &'a [u8], len: usize) -> Result<&'a [u8], Error> {
    data.split_off(..len).ok_or(Error::Undecodable)
}

fn fixed<const N: usize>(data: &mut &[u8]) -> Result<[u8; N], Error> {
    take(data, N)?.try_into().map_err(|_| Error::Undecodable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_exact() {
        let data = b"0123456789".repeat(15_000);
        for codec in Codec::ALL {
            let compressed = codec.compress(&data);
            assert!(codec.decompress(&compressed, data.len()).unwrap() == data, "{codec:?}");
            for max in [0, 100, data.len() - 1] {
                assert_eq!(codec.decompress(&compressed, max).err(), Some(Error::TooLarge), "{codec:?}");
            }
        }
    }

    /// Bytes that no codec can compress.
    fn noise(words: u32) -> Vec<u8> {
        (0..words).flat_map(|number| xxh32(&number.to_le_bytes(), 0).to_le_bytes()).collect()
    }

    #[test]
    fn lz4_output_grows_through_blocks_of_any_ratio() {
        let data = [noise(20_000), vec![7; 1_500_000], noise(100)].concat();
        let compressed = Codec::Lz4.compress(&data);
        assert!(Codec::Lz4.decompress(&compressed, data.len()).unwrap() == data);
        assert_eq!(Codec::Lz4.decompress(&compressed, data.len() - 1).err(), Some(Error::TooLarge));
    }

    #[test]
    fn gzip_hardly_expands_noise_and_refuses_a_wrong_length() {
        let data = noise(5000);
        let mut compressed = compress(TopicCompression::Gzip { level: 1 }, &data);
        assert!(compressed.len() < data.len() + 100, "{} bytes", compressed.len());
        let trailer = compressed.len() - 4;
        for declared in [0, 1, u32::MAX] {
            compressed[trailer..].copy_from_slice(&declared.to_le_bytes());
            assert_eq!(Codec::Gzip.decompress(&compressed, 100_000).err(), Some(Error::Undecodable));
        }
    }

    #[test]
    fn higher_levels_compress_better() {
        use TopicCompression::{Gzip, Lz4, Zstd};
        let mut data = Vec::new();
        for number in 0..1200_u32 {
            write!(data, "{{user: {}, page: /items/{}}}", number * 7919 % 101, number * number % 53).unwrap();
        }
        for levels in [
            [Gzip { level: 1 }, Gzip { level: 9 }],
            [Lz4 { level: 1 }, Lz4 { level: 17 }],
            [Zstd { level: -131_072 }, Zstd { level: 22 }],
        ] {
            let [low, high] = levels.map(|compression| {
                let compressed = compress(compression, &data);
                assert!(Codec::of(compression).unwrap().decompress(&compressed, data.len()).unwrap() == data);
                compressed.len()
            });
            assert!(high < low, "{levels:?} give {low} and {high} bytes");
        }
    }

    #[test]
    fn truncated_and_trailing_data_is_refused() {
        for codec in &Codec::ALL[1..] {
            let once = codec.compress(&b"abc".repeat(20));
            let padded = [&once[..], &[0; 4]].concat();
            for len in (1..=padded.len()).filter(|len| *len != once.len()) {
                assert_eq!(
                    codec.decompress(&padded[..len], 1000),
                    Err(Error::Undecodable),
                    "{codec:?} {len}"
                );
            }
        }
    }

    #[test]
    fn xerial_blocks_share_the_limit() {
        let data = [&XERIAL_HEADER[..], b"\0\0\0\x04\x02\x04ab", b"\0\0\0\x03\x01\0c"].concat();
        assert_eq!(*Codec::Snappy.decompress(&data, 3).unwrap(), *b"abc");
        assert_eq!(Codec::Snappy.decompress(&data, 2), Err(Error::TooLarge));
    }

    #[test]
    fn every_byte_of_an_lz4_frame_is_checked() {
        // From the reference library, with the content size and both checksums.
        let frame = *b"\x04\x22M\x18\x7c\x40\x03\0\0\0\0\0\0\0\x74\x03\0\0\x80abc\
            \xff\x53\xd1\x32\0\0\0\0\xff\x53\xd1\x32";
        assert_eq!(*Codec::Lz4.decompress(&frame, 3).unwrap(), *b"abc");
        for at in 0..frame.len() {
            let mut damaged = frame;
            damaged[at] ^= 1;
            assert!(Codec::Lz4.decompress(&damaged, 100).is_err(), "{at}");
        }
    }
}
