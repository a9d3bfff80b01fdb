//! Load balancers send HTTP/1.1 health checks with a missing or empty `Host` header. The standard
//! forbids this, so the HTTP library returns 400 and the load balancer would mark every node as
//! down. The API never reads the header, so it is inserted before the library parses the request.
//!
//! Other requests pass through unchanged and without copying, and no bytes are held back waiting
//! for the rest of a request.

use actix_web::web::BytesMut;
use std::mem;
use tokio::io::ReadBuf;

/// Any name that the library accepts.
const NAME: &str = "x";
const HEADER: &str = "Host: x\r\n";
/// Bytes kept of each line: enough for `content-length:` and the longest number.
const LINE_MAX: usize = 40;
/// Digits of the largest `u64`.
const LENGTH_DIGITS_MAX: usize = 20;

/// Completes the requests of one connection.
#[derive(Default)]
pub struct HostHeader {
    requests: Requests,
    /// Completed requests that did not fit into the reader's buffer.
    completed: BytesMut,
}

impl HostHeader {
    /// Returns completed bytes left over from the last read. False if there are none.
    pub fn read_rest(&mut self, buf: &mut ReadBuf<'_>) -> bool {
        if self.completed.is_empty() {
            return false;
        }
        let count = self.completed.len().min(buf.remaining());
        buf.put_slice(&self.completed.split_to(count));
        true
    }

    /// Completes the bytes just read into the buffer, which start at offset `before`.
    pub fn complete(&mut self, buf: &mut ReadBuf<'_>, before: usize) {
        let mut read = &mut buf.filled_mut()[before..];
        while let Some((place, missing)) = self.requests.next_gap(read) {
            let (complete, rest) = read.split_at_mut(place);
            self.completed.extend_from_slice(complete);
            self.completed.extend_from_slice(missing.as_bytes());
            read = rest;
        }
        let nothing_was_missing = self.completed.is_empty();
        if nothing_was_missing {
            return;
        }
        self.completed.extend_from_slice(read);
        buf.set_filled(before);
        self.read_rest(buf);
    }
}

/// What the next bytes of a connection belong to.
#[derive(Default)]
enum Part {
    #[default]
    Head,
    /// A body with this many bytes remaining.
    Body(u64),
    /// A chunked body or another protocol. Its end is unknown here, so nothing after it is changed.
    Unknown,
}

/// Follows the requests of a connection byte by byte.
#[derive(Default)]
struct Requests {
    part: Part,
    /// What comes after the head that is being read.
    after_head: Part,
    /// The beginning of the current line, without blanks and in lower case.
    line: Vec<u8>,
    has_request_line: bool,
    has_host: bool,
}

impl Requests {
    /// Finds the next offset where text must be inserted, and that text. The caller must insert it
    /// and resume the scan at that offset.
    fn next_gap(&mut self, bytes: &mut [u8]) -> Option<(usize, &'static str)> {
        let mut at = 0;
        while at < bytes.len() {
            match self.part {
                Part::Unknown => return None,
                Part::Body(0) => self.part = Part::Head,
                Part::Body(left) => {
                    let here = left.min((bytes.len() - at) as u64);
                    self.part = Part::Body(left - here);
                    at += here as usize;
                }
                Part::Head => {
                    if let Some(missing) = self.read_head(&mut bytes[at]) {
                        return Some((at, missing));
                    }
                    at += 1;
                }
            }
        }
        None
    }

    /// Consumes one byte of a request head. Returns the text to insert before it.
    fn read_head(&mut self, byte: &mut u8) -> Option<&'static str> {
        match *byte {
            b'\r' | b'\n' => {
                let missing = self.missing_before_line_end();
                if missing.is_none() && *byte == b'\n' {
                    self.end_line();
                }
                return missing;
            }
            b' ' | b'\t' => {}
            // The library rejects these characters in a host, but some health checks send a full
            // URL.
            b'@' | b'/' | b'?' | b'#' if self.line.starts_with(b"host:") => *byte = b'-',
            _ if self.line.len() < LINE_MAX => self.line.push(byte.to_ascii_lowercase()),
            _ => {}
        }
        None
    }

    fn missing_before_line_end(&mut self) -> Option<&'static str> {
        let head_ends = self.line.is_empty() && self.has_request_line;
        if head_ends && !self.has_host {
            self.has_host = true;
            return Some(HEADER);
        }
        if self.line == b"host:" {
            self.line.extend_from_slice(NAME.as_bytes());
            return Some(NAME);
        }
        None
    }

    fn end_line(&mut self) {
        let line = self.line.as_slice();
        if !self.has_request_line {
            // empty lines before a request are allowed
            self.has_request_line = !line.is_empty();
        } else if line.is_empty() {
            self.part = mem::take(&mut self.after_head);
            self.has_request_line = false;
            self.has_host = false;
        } else if line.starts_with(b"host:") {
            self.has_host = true;
        } else if line.starts_with(b"transfer-encoding:") || line.starts_with(b"upgrade:") {
            self.after_head = Part::Unknown;
        } else if let Some(length) = line.strip_prefix(b"content-length:")
            && matches!(self.after_head, Part::Head)
        {
            self.after_head = body_of(length);
        }
        self.line.clear();
    }
}

/// The part that follows a head with this `Content-Length` value, which may be truncated.
fn body_of(length: &[u8]) -> Part {
    let is_whole = length.len() <= LENGTH_DIGITS_MAX;
    let length = str::from_utf8(length).ok().and_then(|l| l.parse().ok());
    match length {
        Some(length) if is_whole => Part::Body(length),
        _ => Part::Unknown,
    }
}

#[cfg(test)]
mod tests;
