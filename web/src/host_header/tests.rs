//! Insertion of the `Host` header, for any fragmentation and any body.

use super::*;

/// The bytes that the library reads, for this fragment size and buffer size.
fn read_in_pieces(sent: &str, piece_len: usize, buffer_len: usize) -> String {
    let (mut host_header, mut read) = (HostHeader::default(), Vec::new());
    for piece in sent.as_bytes().chunks(piece_len.min(buffer_len)) {
        let mut memory = vec![0; buffer_len];
        let mut buf = ReadBuf::new(&mut memory);
        buf.put_slice(piece);
        host_header.complete(&mut buf, 0);
        read.extend_from_slice(buf.filled());
        buf.clear();
        while host_header.read_rest(&mut buf) {
            read.extend_from_slice(buf.filled());
            buf.clear();
        }
    }
    String::from_utf8(read).unwrap()
}

fn assert_read(sent: &str, expected: &str) {
    for piece_len in 1..=sent.len() {
        for buffer_len in [1, 7, 1000] {
            let read = read_in_pieces(sent, piece_len, buffer_len);
            assert_eq!(read, expected, "{piece_len} bytes at a time");
        }
    }
}

#[test]
fn what_is_missing_is_added() {
    for (sent, expected) in [
        (
            "GET / HTTP/1.1\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        ),
        (
            "GET / HTTP/1.1\r\nHost:\r\nA: b\r\n\r\n",
            "GET / HTTP/1.1\r\nHost:x\r\nA: b\r\n\r\n",
        ),
        (
            "\r\nGET / HTTP/1.1\nA: host:\nhost: \t\n\n",
            "\r\nGET / HTTP/1.1\nA: host:\nhost: \tx\n\n",
        ),
        (
            "GET /a HTTP/1.1\r\nHost: http://me@pg1:8008/a\r\n\r\n",
            "GET /a HTTP/1.1\r\nHost: http:--me-pg1:8008-a\r\n\r\n",
        ),
    ] {
        assert_read(sent, expected);
        assert_read(&sent.repeat(3), &expected.repeat(3));
    }
}

#[test]
fn complete_requests_and_all_bodies_pass_unchanged() {
    let host = "GET /a?b=@ HTTP/1.1\r\nA: b\r\nHOST: pg1:8008\r\nReferer: http://c/#d\r\n\r\n";
    let looks_like_a_request = "GET / HTTP/1.1\r\nHost:\r\n\r\n";
    let body = format!(
        "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{looks_like_a_request}",
        looks_like_a_request.len()
    );
    assert_read(&[host, &body, host].concat(), &[host, &body, host].concat());
    for header in [
        "Transfer-Encoding: chunked",
        "Transfer-Encoding: chunked\r\nContent-Length: 0",
        "Upgrade: websocket\r\nContent-Length: 0",
        "Content-Length: 0\r\nupgrade: websocket",
        "Content-Length: 00000000000000000000000000000000000000000000000000026",
        "Content-Length: 99999999999999999999",
        "Content-Length: -1",
    ] {
        let of_unknown_length =
            format!("POST / HTTP/1.1\r\n{header}\r\nHost: x\r\n\r\n{looks_like_a_request}");
        assert_read(&of_unknown_length, &of_unknown_length);
    }
}

#[test]
fn requests_after_a_body_are_completed_too() {
    let body = "PUT / HTTP/1.1\r\nContent-Length: 4\r\n";
    assert_read(
        &format!("{body}\r\n\r\n\r\n{body}\r\n{{}}{{}}GET / HTTP/1.1\r\n\r\n"),
        &format!(
            "{body}Host: x\r\n\r\n\r\n\r\n{body}Host: x\r\n\r\n{{}}{{}}GET / HTTP/1.1\r\nHost: x\r\n\r\n"
        ),
    );
}
