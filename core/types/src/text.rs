//! Text as people save it, and as they paste it into a shell.
//!
//! Every text file or stream that a user brings passes through [`reader`]. Split it with `lines`, which also
//! takes the line ends of Windows.

use std::fmt::Display;
use std::io::{self, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// `input` without its byte-order mark, and as UTF-8 if the mark says UTF-16. All other bytes pass unchanged.
pub fn reader<R: Read>(input: R) -> impl Read + use<R> {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

/// All of [`reader`], for a format such as PEM, whose comments may be in any encoding.
pub fn read_bytes(input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader(input).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// All of [`reader`]. The error for another encoding names the line, and quotes nothing.
pub fn read(input: impl Read) -> io::Result<String> {
    String::from_utf8(read_bytes(input)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("line {line} is not UTF-8; save the text as UTF-8"),
        )
    })
}

/// A path or name as one word of a printed command. Characters that would control a terminal are shown as escapes.
pub fn quote(word: impl Display) -> String {
    let word = crate::name::escape(word.to_string().as_bytes());
    shlex::try_quote(&word).expect("escaping leaves no NUL").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_chooses_the_encoding_and_is_dropped() {
        let inputs: [&[u8]; 4] =
            [b"\xc3\xa9\n", b"\xef\xbb\xbf\xc3\xa9\n", b"\xff\xfe\xe9\0\n\0", b"\xfe\xff\0\xe9\0\n"];
        for input in inputs {
            assert_eq!(read(input).unwrap(), "é\n");
        }
    }

    #[test]
    fn other_encodings_are_never_replaced() {
        assert_eq!(read_bytes(&b"\xef\xbb\xbfa\xe9"[..]).unwrap(), b"a\xe9");
        let error = read(&b"a\r\nsecr\xe9t"[..]).unwrap_err();
        assert_eq!(error.to_string(), "line 2 is not UTF-8; save the text as UTF-8");
    }

    #[test]
    fn quoted_word_survives_a_shell() {
        assert_eq!(quote("/var/lib/a-b_c.1"), "/var/lib/a-b_c.1");
        for word in ["", "My Files/it's", "$(id)", "a;b", "~", "*"] {
            assert_ne!(quote(word), word);
            assert_eq!(shlex::split(&quote(word)).unwrap(), [word]);
        }
        assert!(!quote("\x1b[2J\0").contains(['\x1b', '\0']));
    }
}
