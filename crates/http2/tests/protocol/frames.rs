//! Frames that break rules or exceed limits.

use std::time::Duration;

use kiva_base::split_mix;
use kiva_http2::PREFACE;
use kiva_http2::fuzzing::exchange;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::support::{pipe_to, serve, unless_stuck, until};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const UNKNOWN: u8 = 0xfa;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// `POST`, `http` and `/` from the static table.
const REQUEST: &[u8] = b"\x83\x86\x84";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let size = (payload.len() as u32).to_be_bytes();
    [&size[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn request(stream: u32, fields: &[u8]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, &[REQUEST, fields].concat())
}

fn has(sent: &[u8], part: &[u8]) -> bool {
    sent.windows(part.len()).any(|it| it == part)
}

fn streams(count: usize, frames: impl Fn(u32) -> Vec<u8>) -> Vec<u8> {
    (1..).step_by(2).take(count).flat_map(frames).collect()
}

/// Returns the last error that the server sends: its kind of frame, and its code.
fn last_error(frames: &[u8]) -> Option<(u8, u8)> {
    let sent = exchange(frames, usize::MAX);
    let mut error = None;
    let mut rest = &sent[..];
    while let [_, high, low, kind, ..] = *rest {
        let frame = rest.split_off(..9 + usize::from(u16::from_be_bytes([high, low])))?;
        error = [RST_STREAM, GOAWAY].contains(&kind).then_some((kind, *frame.last()?)).or(error);
    }
    error
}

#[test]
fn each_violation_gets_its_error() {
    let protocol = 1;
    let flow_control = 3;
    let frame_size = 6;
    let refused = 7;
    let compression = 9;
    let calm = 11;
    let opened = |frames: Vec<u8>| [request(1, b""), frames].concat();
    let endless = [frame(HEADERS, 0, 1, REQUEST), frame(CONTINUATION, 0, 1, b"").repeat(8000)];
    let short = [request(1, b"\x5c\x012"), frame(DATA, END_STREAM, 1, b"x")];
    let overflow = frame(WINDOW_UPDATE, 0, 1, &i32::MAX.to_be_bytes());
    for (name, frames, error) in [
        ("huge frame", b"\xff\xff\xff\0\0\0\0\0\x01".to_vec(), (GOAWAY, frame_size)),
        ("window", opened(frame(DATA, 0, 1, &[0; 16_000]).repeat(5)), (GOAWAY, flow_control)),
        ("overflow", opened(overflow), (RST_STREAM, flow_control)),
        ("padding", opened(frame(DATA, 8, 1, b"\x02x")), (GOAWAY, protocol)),
        ("idle stream", frame(DATA, 0, 1, b""), (GOAWAY, protocol)),
        ("even stream", request(2, b""), (GOAWAY, protocol)),
        ("streams", streams(17, |id| request(id, b"")), (RST_STREAM, refused)),
        ("endless headers", endless.concat(), (GOAWAY, calm)),
        ("endless errors", streams(17_000, |id| request(id, REQUEST)), (GOAWAY, calm)),
        ("two paths", request(1, b"\x84"), (RST_STREAM, protocol)),
        ("capital", request(1, b"\0\x01A\x01b"), (RST_STREAM, protocol)),
        ("line break", request(1, b"\0\x01a\x01\n"), (RST_STREAM, protocol)),
        ("content-length", short.concat(), (RST_STREAM, protocol)),
        ("index", request(1, b"\xbe"), (GOAWAY, compression)),
        ("Huffman padding", request(1, b"\0\x01a\x81\0"), (GOAWAY, compression)),
    ] {
        assert_eq!(last_error(&frames), Some(error), "{name}");
    }
}

#[test]
fn reset_streams_and_the_authorities_of_go_clients_are_no_errors() {
    let reset = |id| [request(id, b""), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat();
    assert_eq!(last_error(&streams(1000, reset)), None);
    for authority in ["#initially=[a:1;b:2]", "/run/etcd.sock", "http://a:1"] {
        let field = [&[0x41, authority.len() as u8], authority.as_bytes()].concat();
        assert_eq!(last_error(&request(1, &field)), None, "{authority}");
    }
}

/// gRPC's C core does that if a call is cancelled before its headers have left.
#[test]
fn the_reset_of_a_stream_that_was_never_opened_is_ignored() {
    let early = [frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]), frame(WINDOW_UPDATE, 0, 3, &[0, 0, 0, 1])];
    let frames = [early.concat(), request(5, b""), frame(DATA, END_STREAM, 5, b"echo")].concat();
    assert_eq!(last_error(&frames), None);
    assert!(has(&exchange(&frames, 7), b"echo"));
}

#[test]
fn rare_errors_never_end_a_connection() {
    let valid = |id| frame(HEADERS, END_HEADERS | END_STREAM, id, REQUEST);
    let cancelled = |id| [valid(id), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat();
    let frames =
        streams(40_000, |id| if id % 4 == 1 { request(id, REQUEST) } else { cancelled(id) });
    assert_eq!(last_error(&frames).map(|(kind, _)| kind), Some(RST_STREAM));
}

#[test]
fn headers_are_limited_by_their_decoded_size_and_by_their_number() {
    // A literal whose length has two bytes, and references to it.
    let long = |count| [&b"\x40\x01a\x7f\x7f"[..], &[b'x'; 254], &vec![0xbe; count]].concat();
    let empty = |count| [&b"\x40\x01a\0"[..], &vec![0xbe; count]].concat();
    for (fields, status) in
        [(long(50), b"200"), (long(60), b"431"), (empty(96), b"200"), (empty(97), b"431")]
    {
        assert!(has(&exchange(&request(1, &fields), 7), status));
    }
}

/// The bulk responses use up the window of the connection, and then it gets room for five bytes.
#[test]
fn a_small_response_overtakes_large_ones() {
    let bulk = |id| [request(id, b""), frame(DATA, 0, id, &[0; 16_000]).repeat(2)].concat();
    let small = [request(7, b""), frame(DATA, 0, 7, b"small")].concat();
    let frames = [streams(3, bulk), small, frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 5])].concat();
    assert!(has(&exchange(&frames, 10), b"small"));
}

/// The client sends frames that need no answer, as an upload over a slow link does.
#[tokio::test]
async fn a_server_that_only_receives_gives_signs_of_life() {
    let (mut reader, mut writer) = tokio::io::split(pipe_to(serve));
    let upload = async {
        writer.write_all(&[PREFACE.to_vec(), frame(SETTINGS, 0, 0, b"")].concat()).await.unwrap();
        while writer.write_all(&frame(UNKNOWN, 0, 0, &[0; 100])).await.is_ok() {}
    };
    let pinged = async {
        let mut received = Vec::new();
        while !has(&received, &frame(PING, 0, 0, &[0; 8])) {
            received.push(reader.read_u8().await.unwrap());
        }
    };
    timeout(Duration::from_secs(60), until(upload, pinged)).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_client_that_does_not_read_its_answers_is_not_read() {
    for asking in [frame(PING, 0, 0, &[0; 8]), frame(SETTINGS, 0, 0, b"")] {
        let flood = [PREFACE.to_vec(), frame(SETTINGS, 0, 0, b""), asking.repeat(60_000)].concat();
        assert!(unless_stuck(pipe_to(serve).write_all(&flood)).await.is_none());
    }
}

#[test]
fn damaged_frames_cause_no_panic_and_leak_no_stream() {
    for first_block in [REQUEST, b"\x88"] {
        let valid = streams(3, |id| {
            let frames = [
                frame(HEADERS, 0, id, first_block),
                frame(CONTINUATION, END_HEADERS, id, b"\x40\x01a\x81\x1f"),
                frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 2]),
                frame(DATA, 8, id, b"\x01data\0"),
                frame(WINDOW_UPDATE, 0, id, &[0, 0, 0, 9]),
                frame(HEADERS, END_HEADERS | END_STREAM, id, b"\xbe"),
            ];
            frames.concat()
        });
        assert_eq!(last_error(&valid).is_none(), first_block == REQUEST);
        for mut seed in 0..10_000 {
            let mut below = |bound: usize| split_mix::next(&mut seed) as usize % bound;
            let mut frames = valid.clone();
            for _ in 0..=below(3) {
                frames[below(valid.len())] ^= 1 << below(8);
            }
            exchange(&frames, below(100));
        }
    }
}
