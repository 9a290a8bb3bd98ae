//! Tests of frames on their way from a writer to a reader.

use kelson_proto::peer;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;

use super::writer::CHUNK_BYTES_MAX;
use super::*;
use crate::metrics::PeerMetrics;
use crate::network::offload::OFFLOAD_BYTES_MIN;

async fn send(writer: &mut FrameWriter, bytes: usize) -> io::Result<()> {
    let put: Put = Box::new(move |writer| writer.put(Kind::LeaderRequest, &request(bytes)));
    writer.send(vec![put], bytes).await
}

#[tokio::test]
async fn a_long_write_lets_other_tasks_run_although_the_connection_takes_it_at_once() {
    for (bytes, expected_polls) in [(1000, 1), (4 * CHUNK_BYTES_MAX, 5)] {
        let (here, there) = tokio::io::duplex(2 * bytes);
        let mut writer = FrameWriter::new(Box::new(here));
        let mut polls = 0;
        let mut sending = std::pin::pin!(send(&mut writer, bytes));
        let counted = std::future::poll_fn(|cx| {
            polls += 1;
            sending.as_mut().poll(cx)
        });
        counted.await.unwrap();
        assert_eq!(polls, expected_polls);
        let frame = FrameReader::new(Box::new(there)).require().await.unwrap();
        assert!(frame.message::<peer::LeaderRequest>().unwrap() == request(bytes));
    }
}

fn request(bytes: usize) -> peer::LeaderRequest {
    peer::LeaderRequest { token: bytes as u64, body: vec![bytes as u8; bytes].into() }
}

#[tokio::test]
async fn offloaded_frames_keep_their_order_although_reads_are_cancelled() {
    use futures::FutureExt;
    let (mut writer, mut reader) = pair();
    writer.set_offloads(true);
    reader.set_offloads(true);
    let sizes = [3, 3 << 20, OFFLOAD_BYTES_MIN, 5, 7, 100_000, 100_001, 0];
    let writing = async move {
        for bytes in sizes {
            let before = writer.sent_bytes();
            send(&mut writer, bytes).await.unwrap();
            let sent = (writer.sent_bytes() - before) as usize;
            assert_eq!(sent, HEADER_BYTES + 1 + request(bytes).encoded_len());
        }
    };
    let reading = async {
        let (mut read, mut has_offloaded) = (Vec::new(), false);
        loop {
            match reader.next().now_or_never().map(Result::unwrap) {
                Some(Some(frame)) => read.push(frame.message::<peer::LeaderRequest>().unwrap()),
                Some(None) => return (read, has_offloaded),
                None => tokio::task::yield_now().await,
            }
            has_offloaded |= reader.is_offloaded();
        }
    };
    let ((), (read, has_offloaded)) = tokio::join!(writing, reading);
    assert!(has_offloaded && read == sizes.map(request));
}

#[tokio::test]
async fn nothing_is_written_after_an_offloaded_write_was_cancelled() {
    let (mut writer, _unread) = pair();
    writer.set_offloads(true);
    let stuck = tokio::time::timeout(Duration::from_millis(1), send(&mut writer, 3 << 20));
    stuck.await.unwrap_err();
    let next = send(&mut writer, 1).await;
    assert_eq!(next.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
}

fn pair() -> (FrameWriter, FrameReader) {
    let (near, far) = tokio::io::duplex(1 << 20);
    let (_, writer) = tokio::io::split(near);
    let (reader, _) = tokio::io::split(far);
    (FrameWriter::new(Box::new(writer)), FrameReader::new(Box::new(reader)))
}

#[tokio::test]
async fn frames_arrive_as_they_were_sent() {
    let (mut writer, mut reader) = pair();
    writer.put_bytes(Kind::SnapshotData, b"");
    writer.put_bytes(Kind::SnapshotData, &[7; 100_000]);
    writer.flush().await.unwrap();
    let first = reader.require().await.unwrap();
    assert_eq!((first.kind, first.body.len()), (Kind::SnapshotData, 0));
    assert_eq!(reader.require().await.unwrap().body, vec![7; 100_000]);
}

#[tokio::test]
async fn a_message_that_breaks_off_or_is_damaged_is_a_failure_and_a_plain_end_is_none() {
    let mut whole = BytesMut::new();
    {
        let (mut writer, _reader) = pair();
        writer.put_bytes(Kind::SnapshotData, b"content");
        std::mem::swap(&mut whole, &mut writer.buffer);
    }
    let mut damaged = whole.clone();
    *damaged.last_mut().unwrap() ^= 1;
    let failures = async |bytes: &[u8]| {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        far.write_all(bytes).await.unwrap();
        drop(far);
        let mut reader = FrameReader::new(Box::new(near));
        let peer = Arc::new(PeerMetrics::default());
        reader.count_for(peer.clone());
        while let Ok(Some(_)) = reader.next().await {}
        peer.receive_failures.get()
    };
    assert_eq!(failures(&whole).await, 0);
    assert_eq!(failures(&damaged).await, 1);
    for cut in 1..whole.len() {
        assert_eq!(failures(&whole[..cut]).await, 1, "cut at {cut}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_frame_may_arrive_slowly_but_not_stop() {
    let (mut writer, _reader) = pair();
    writer.put_bytes(Kind::SnapshotData, b"content");
    let (bound, bytes) = (Duration::from_secs(3), writer.buffer.clone());
    let (near, mut far) = tokio::io::duplex(64);
    let mut reader = FrameReader::new(Box::new(near));
    let trickle = async {
        for byte in bytes.iter().chain(&bytes[..5]) {
            tokio::time::sleep(bound / 2).await;
            far.write_u8(*byte).await.unwrap();
        }
    };
    let reading = async {
        assert_eq!(reader.require_unless_silent(bound).await.unwrap().body, b"content"[..]);
        let cut = reader.require_unless_silent(bound).await;
        assert_eq!(cut.unwrap_err().kind(), io::ErrorKind::TimedOut);
    };
    tokio::join!(trickle, reading);
}

#[tokio::test]
async fn every_flipped_bit_is_noticed() {
    let (mut writer, _reader) = pair();
    writer.put_bytes(Kind::SnapshotData, b"payload");
    let good = writer.buffer.clone();
    for bit in 0..good.len() * 8 {
        let mut bytes = good.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        match take_frame(&mut bytes) {
            // A longer length waits for bytes that never come; the connection's timeout ends that.
            Err(_) | Ok(None) => {}
            Ok(Some(frame)) => panic!("bit {bit} went unnoticed: {frame:?}"),
        }
    }
}

#[tokio::test]
async fn absurd_lengths_are_refused_before_anything_is_allocated() {
    let mut bytes = BytesMut::from(&[0xff_u8; 16][..]);
    assert!(take_frame(&mut bytes).is_err());
}
