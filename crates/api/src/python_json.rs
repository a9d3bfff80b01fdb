//! JSON as Python's `json.dumps` writes it: with a space after `,` and `:`, and in ASCII. Scripts
//! search the responses of Patroni and the output of `patronictl` for text in this form.

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use std::io::{self, Write};

struct Spaced;

impl Formatter for Spaced {
    fn begin_array_value<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        if first { Ok(()) } else { out.write_all(b", ") }
    }
    fn begin_object_key<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        if first { Ok(()) } else { out.write_all(b", ") }
    }
    fn begin_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        out.write_all(b": ")
    }
    fn write_string_fragment<W: ?Sized + Write>(
        &mut self,
        out: &mut W,
        text: &str,
    ) -> io::Result<()> {
        if text.bytes().all(|byte| byte <= b'~') {
            return out.write_all(text.as_bytes());
        }
        text.encode_utf16()
            .try_for_each(|unit| match u8::try_from(unit) {
                Ok(byte @ ..=b'~') => out.write_all(&[byte]),
                _ => write!(out, "\\u{unit:04x}"),
            })
    }
}

/// One line, without a line break at its end.
pub fn line(value: &impl Serialize) -> String {
    let mut out = Vec::new();
    // Writing to memory cannot fail, and the keys of all documents are strings.
    let _ = value.serialize(&mut Serializer::with_formatter(&mut out, Spaced));
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn separators_have_a_space() {
        let value = serde_json::json!([{"a": 1, "b": [true, "x"]}, {}]);
        assert_eq!(super::line(&value), r#"[{"a": 1, "b": [true, "x"]}, {}]"#);
    }

    #[test]
    fn only_printable_ascii_is_left_unescaped() {
        let value = serde_json::json!({"ü": "a,b:/<😀\u{7f}\n\u{1}"});
        let expected = r#"{"\u00fc": "a,b:/<\ud83d\ude00\u007f\n\u0001"}"#;
        assert_eq!(super::line(&value), expected);
    }
}
