use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::AsyncReadExt;

use super::InboundFilter;
use super::frames::{CONTINUATION, END_HEADERS, HEADERS, Header, PADDED, PREFACE};
use super::testing::{check_any_bytes, check_requests, filter};

const DATA: u8 = 0;

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    Header { length: payload.len(), kind, flags, stream: [0, 0, 0, 1] }.write(&mut frame);
    frame.extend_from_slice(payload);
    frame
}

#[test]
fn filtered_requests_decode_to_the_same_fields_without_the_authority() {
    for seed in 0..40 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut left = 4000_u32;
        check_requests(|end| {
            left = left.checked_sub(1)?;
            Some(random.random_range(0..end))
        });
    }
}

/// The requests of RFC 7541, appendix C.4. The third refers to `:authority` as entry 63.
#[tokio::test]
async fn the_huffman_coded_examples_of_the_rfc_lose_their_authority() {
    let cache_control = b"\x58\x86\xa8\xeb\x10\x64\x9c\xbf";
    let requests = [
        (
            b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff".to_vec(),
            b"\x82\x86\x84".to_vec(),
        ),
        ([b"\x82\x86\x84\xbe", &cache_control[..]].concat(), [b"\x82\x86\x84", &cache_control[..]].concat()),
        (b"\x82\x87\x85\xbf\xbe".to_vec(), b"\x82\x87\x85\xbe".to_vec()),
    ];
    let (mut sent, mut expected) = (PREFACE.to_vec(), PREFACE.to_vec());
    for (block, filtered) in requests {
        let data = frame(DATA, 0, &[0x41; 100]);
        sent.extend([frame(HEADERS, END_HEADERS, &block), data.clone()].concat());
        expected.extend([frame(HEADERS, END_HEADERS, &filtered), data].concat());
    }
    check_any_bytes(&sent[PREFACE.len()..]);
    for buffer_bytes in [1, 5, 4096] {
        let mut stream = InboundFilter::new(&sent[..]);
        let (mut received, mut buffer) = (Vec::<u8>::new(), vec![0; buffer_bytes]);
        while let length @ 1.. = stream.read(&mut buffer).await.unwrap() {
            received.extend(&buffer[..length]);
        }
        assert_eq!(received, expected, "reads of {buffer_bytes} bytes");
    }
}

#[test]
fn a_long_block_is_continued_in_frames_of_the_largest_size() {
    let full = [0x82; 16 * 1024];
    let sent = [PREFACE, &frame(HEADERS, 0, b"\x81\x86"), &frame(CONTINUATION, END_HEADERS, &full)];
    let expected = [
        PREFACE,
        &frame(HEADERS, 0, &[b"\x86", &full[1..]].concat()),
        &frame(CONTINUATION, END_HEADERS, b"\x82"),
    ];
    assert_eq!(filter(&sent.concat(), 1000), (expected.concat(), true));
}

#[test]
fn http_1_passes_unchanged() {
    let sent = [b"POST / HTTP/1.1\r\n\r\n", &frame(HEADERS, END_HEADERS, b"\x81")[..]].concat();
    assert_eq!(filter(&sent, 3), (sent, true));
}

#[tokio::test]
async fn a_bad_block_ends_the_connection_after_the_frames_before_it() {
    let open = frame(HEADERS, 0, b"\x82");
    for (name, bad) in [
        ("truncated string", frame(HEADERS, END_HEADERS, b"\x41\x05ab")),
        ("long integer", frame(HEADERS, END_HEADERS, &[0xff; 8])),
        ("index beyond any table", frame(HEADERS, END_HEADERS, b"\xff\x3f")),
        ("excess padding", frame(HEADERS, END_HEADERS | PADDED, b"\x02\x82")),
        ("long frame", frame(HEADERS, END_HEADERS, &[0x82; 16 * 1024 + 1])),
        ("interrupted block", [open.clone(), frame(DATA, 0, b"")].concat()),
        ("endless block", [open.clone(), frame(CONTINUATION, 0, b"").repeat(16)].concat()),
    ] {
        let good = [PREFACE, &frame(DATA, 0, b"x")].concat();
        let sent = [&good[..], &bad].concat();
        let mut received = Vec::new();
        let result = InboundFilter::new(&sent[..]).read_to_end(&mut received).await;
        assert!(result.is_err(), "{name}");
        assert_eq!(received, good, "{name}");
    }
}
