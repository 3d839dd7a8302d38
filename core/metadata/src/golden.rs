//! Compares encodings with the files that pin them. After a deliberate change of the format, run
//! `UPDATE_GOLDEN=1 cargo test -p malachi-metadata --lib golden`.

#![allow(clippy::disallowed_methods, reason = "only tests use these files")]

use bytes::Bytes;

/// `file` is relative to `src`, and has one line of hex for each encoding.
#[track_caller]
pub(crate) fn assert_golden(file: &str, encodings: impl IntoIterator<Item = Bytes>) {
    let mut text = String::new();
    for bytes in encodings {
        text.extend(bytes.iter().map(|byte| format!("{byte:02x}")));
        text.push('\n');
    }
    let path = format!("{}/src/{file}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).expect("the source tree is writable");
    }
    let golden = std::fs::read_to_string(&path).expect("the golden file exists");
    assert!(
        text == golden,
        "the encoding differs from {file}; if you meant that, run this test with UPDATE_GOLDEN=1"
    );
}
