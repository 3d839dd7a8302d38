//! The bounded buffer that all formats write their JSON to, and the format whose payload is JSON already.

use std::io::{self, Write};

use serde::Serialize;
use serde::de::IgnoredAny;

use crate::limits::{JSON_BYTES_MAX, descend};
use crate::{Result, invalid};

/// Refuses to grow beyond [`JSON_BYTES_MAX`].
#[derive(Default)]
pub(crate) struct Output(Vec<u8>);

impl Output {
    pub(crate) fn raw(&mut self, json: &[u8]) -> Result<()> {
        self.write_all(json).map_err(invalid)
    }

    pub(crate) fn value(&mut self, value: impl Serialize) -> Result<()> {
        serde_json::to_writer(self, &value).map_err(invalid)
    }

    pub(crate) fn finish(self) -> Result<String> {
        String::from_utf8(self.0).map_err(invalid)
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > JSON_BYTES_MAX {
            return Err(io::Error::other(format!("its JSON is larger than {} MiB", JSON_BYTES_MAX >> 20)));
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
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
