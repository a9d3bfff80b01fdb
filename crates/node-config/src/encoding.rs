//! Decodes text files: UTF-8, with or without a byte-order mark, and UTF-16 with one. Programs on
//! Windows write the latter.

use pgherd_types::{Error, Result, err};
use std::path::Path;

/// A decoding error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DecodeError {
    /// 1-based line number.
    pub line: usize,
    pub cause: Error,
}

impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Self {
        err!("line {}", error.line, source = error.cause)
    }
}

fn not_utf_8() -> Error {
    err!("invalid UTF-8", hint = "save the file as UTF-8")
}

fn not_utf_16() -> Error {
    err!(
        "invalid UTF-16 after a UTF-16 byte-order mark",
        hint = "save the file as UTF-8"
    )
}

fn has_nul() -> Error {
    err!(
        "the file contains a NUL character",
        hint = "it may be corrupt, or UTF-16 without a byte-order mark"
    )
}

/// Decodes a text, and removes its byte-order mark.
pub fn text_of(bytes: &[u8]) -> Result<String, DecodeError> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf_16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf_16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] => utf_8(rest)?,
        bytes => utf_8(bytes)?,
    };
    match text.split_once('\0') {
        // The YAML parser would ignore everything after a NUL.
        Some((before, _)) => Err(DecodeError {
            line: line_after(before),
            cause: has_nul(),
        }),
        None => Ok(text),
    }
}

/// Reads and decodes a file.
pub fn read_text(path: &Path) -> Result<String> {
    let bytes = std::fs::read(path)?;
    text_of(&bytes).map_err(Error::from)
}

fn utf_8(bytes: &[u8]) -> Result<String, DecodeError> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|e| {
        let before = String::from_utf8_lossy(&bytes[..e.valid_up_to()]);
        DecodeError {
            line: line_after(&before),
            cause: not_utf_8(),
        }
    })
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    for decoded in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        match decoded {
            Ok(c) => text.push(c),
            Err(_) => {
                return Err(DecodeError {
                    line: line_after(&text),
                    cause: not_utf_16(),
                });
            }
        }
    }
    if rest.is_empty() {
        Ok(text)
    } else {
        Err(DecodeError {
            line: line_after(&text),
            cause: not_utf_16(),
        })
    }
}

/// The number of the line that follows this text.
fn line_after(text: &str) -> usize {
    1 + text.matches('\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf_16_of(text: &str, mark: [u8; 2], bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        mark.into_iter()
            .chain(text.encode_utf16().flat_map(bytes_of))
            .collect()
    }

    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        let text = "scope: Zürich\r\nname: 😀\r\n";
        let with_mark = [b"\xef\xbb\xbf", text.as_bytes()].concat();
        let little = utf_16_of(text, [0xff, 0xfe], u16::to_le_bytes);
        let big = utf_16_of(text, [0xfe, 0xff], u16::to_be_bytes);
        for bytes in [text.as_bytes(), &with_mark, &little, &big] {
            assert_eq!(text_of(bytes).as_deref(), Ok(text));
        }
    }

    #[test]
    fn invalid_bytes_are_rejected_with_a_line_number() {
        let mut cut = utf_16_of("a: 1\nb: 2", [0xff, 0xfe], u16::to_le_bytes);
        cut.pop();
        let without_mark = &utf_16_of("a", [0, 0], u16::to_le_bytes)[2..];
        for (bytes, line, cause) in [
            (&b"a: 1\nb: Z\xfcrich\n"[..], 2, not_utf_8()),
            (&cut, 2, not_utf_16()),
            (&[0xff, 0xfe, 0x00, 0xd8, b'a', 0], 1, not_utf_16()),
            (b"a: 1\n\nb\0", 3, has_nul()),
            (without_mark, 1, has_nul()),
        ] {
            assert_eq!(
                text_of(bytes),
                Err(DecodeError { line, cause }),
                "{bytes:?}"
            );
        }
    }
}
