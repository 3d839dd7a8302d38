//! The bounded buffer that all formats write their JSON to, and the format whose payload is JSON already.

use std::io::{self, Write};

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde::de::IgnoredAny;

use crate::limits::{JSON_BYTES_MAX, descend};
use crate::{Result, invalid};

/// Refuses to grow beyond [`JSON_BYTES_MAX`].
#[derive(Default)]
pub(crate) struct Output(Vec<u8>);

impl Output {
    /// Has room for a small record, which would otherwise be moved five times as it grows.
    pub(crate) fn for_record() -> Self {
        Self(Vec::with_capacity(256))
    }

    pub(crate) fn raw(&mut self, json: &[u8]) -> Result<()> {
        self.write_all(json).map_err(invalid)
    }

    pub(crate) fn value(&mut self, value: impl Serialize) -> Result<()> {
        serde_json::to_writer(self, &value).map_err(invalid)
    }

    /// JSON has only finite numbers. The others get the names that Protobuf's mapping gives them.
    pub(crate) fn float(&mut self, number: impl Into<f64> + Serialize + Copy) -> Result<()> {
        match number.into() {
            f64::INFINITY => self.value("Infinity"),
            f64::NEG_INFINITY => self.value("-Infinity"),
            wide if wide.is_nan() => self.value("NaN"),
            _ => self.value(number),
        }
    }

    pub(crate) fn base64(&mut self, bytes: &[u8]) -> Result<()> {
        self.value(format_args!("{}", Base64Display::new(bytes, &STANDARD)))
    }

    /// Writes a comma, unless an object or array has just begun.
    pub(crate) fn separate(&mut self) -> Result<()> {
        if matches!(self.0.last(), Some(b'{' | b'[')) { Ok(()) } else { self.raw(b",") }
    }

    pub(crate) fn finish(self) -> Result<String> {
        String::from_utf8(self.0).map_err(invalid)
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.0.len() + bytes.len() > JSON_BYTES_MAX {
            return Err(too_large());
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cold]
fn too_large() -> io::Error {
    io::Error::other(format!("its JSON is larger than {} MiB", JSON_BYTES_MAX >> 20))
}

/// Copies JSON without its white space, so that it is one line like that of the other formats. Parsing it into
/// values would round numbers and reorder fields.
pub(crate) fn decode(data: &[u8], out: &mut Output) -> Result<()> {
    let mut depth = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for &byte in data {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => is_escaped = byte == b'\\',
            b'{' | b'[' => depth = descend(depth)?,
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ if byte.is_ascii_whitespace() => continue,
            _ => {}
        }
        out.raw(&[byte])?;
    }
    serde_json::from_slice::<IgnoredAny>(data)
        .map_err(|error| invalid(format!("it is not JSON: {error}")))?;
    Ok(())
}
