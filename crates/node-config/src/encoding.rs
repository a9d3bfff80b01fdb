//! Decodes text files: UTF-8, with or without a byte-order mark, and UTF-16 with one. Programs on
//! Windows write the latter.

use std::fmt;
use std::path::Path;

/// A decoding error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DecodeError {
    /// 1-based line number.
    pub line: usize,
    /// The error and its remedy.
    pub cause: &'static str,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.cause)
    }
}

const NOT_UTF_8: &str = "invalid UTF-8; hint: save the file as UTF-8";
const NOT_UTF_16: &str =
    "invalid UTF-16 after a UTF-16 byte-order mark; hint: save the file as UTF-8";
const HAS_NUL: &str = "the file contains a NUL character; hint: it may be corrupt, or UTF-16 without a byte-order mark";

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
            cause: HAS_NUL,
        }),
        None => Ok(text),
    }
}

/// Reads and decodes a file.
pub fn read_text(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|e| e.to_string())?;
    text_of(&bytes).map_err(|e| e.to_string())
}

fn utf_8(bytes: &[u8]) -> Result<String, DecodeError> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|e| {
        let before = String::from_utf8_lossy(&bytes[..e.valid_up_to()]);
        DecodeError {
            line: line_after(&before),
            cause: NOT_UTF_8,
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
                    cause: NOT_UTF_16,
                });
            }
        }
    }
    if rest.is_empty() {
        Ok(text)
    } else {
        Err(DecodeError {
            line: line_after(&text),
            cause: NOT_UTF_16,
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
            (&b"a: 1\nb: Z\xfcrich\n"[..], 2, NOT_UTF_8),
            (&cut, 2, NOT_UTF_16),
            (&[0xff, 0xfe, 0x00, 0xd8, b'a', 0], 1, NOT_UTF_16),
            (b"a: 1\n\nb\0", 3, HAS_NUL),
            (without_mark, 1, HAS_NUL),
        ] {
            assert_eq!(
                text_of(bytes),
                Err(DecodeError { line, cause }),
                "{bytes:?}"
            );
        }
    }
}
