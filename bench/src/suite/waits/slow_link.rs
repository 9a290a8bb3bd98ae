//! A TCP relay on loopback that adds a round trip of 100 ms, without limiting the bandwidth.
//!
//! It delays the bytes of a connection, and so HTTP/2's flow control. It does not delay TCP's handshake or
//! slow start.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::background::{Background, Stop};

const ONE_WAY_DELAY: Duration = Duration::from_millis(50);
const READ_BYTES_MAX: usize = 256 * 1024;
/// The reads that one direction can hold. At 16 KiB each, the size of an HTTP/2 frame, that allows 5 GB/s.
const READS_IN_FLIGHT_MAX: usize = 16 * 1024;

/// Starts a relay to `upstream`. Returns its address, and the thread that runs it until that is dropped.
pub(super) fn start(upstream: String) -> anyhow::Result<(String, Background<()>)> {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listener.set_nonblocking(true)?;
    let address = listener.local_addr()?.to_string();
    let relay = Background::start(async move |mut stop: Stop| {
        let (listener, mut connections) = (TcpListener::from_std(listener)?, JoinSet::new());
        loop {
            tokio::select! {
                _ = &mut stop => return Ok(()),
                // The client sees an error of its connection as the end of the stream.
                accepted = listener.accept() => connections.spawn(relay(accepted?.0, upstream.clone())),
            };
        }
    });
    Ok((address, relay))
}

async fn relay(mut client: TcpStream, upstream: String) -> io::Result<()> {
    let mut server = TcpStream::connect(upstream).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::try_join!(forward(from_client, to_server), forward(from_server, to_client)).map(drop)
}

/// Copies `from` to `to`, each byte [`ONE_WAY_DELAY`] after it has arrived.
async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::channel(READS_IN_FLIGHT_MAX);
    let read = async move {
        let mut buffer = vec![0; READ_BYTES_MAX];
        loop {
            let length = from.read(&mut buffer).await?;
            let delayed = (Instant::now() + ONE_WAY_DELAY, Bytes::copy_from_slice(&buffer[..length]));
            if length == 0 || sender.send(delayed).await.is_err() {
                return Ok(());
            }
        }
    };
    let write = async move {
        while let Some((due, bytes)) = in_flight.recv().await {
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::values;

    #[tokio::test(start_paused = true)]
    async fn a_large_transfer_is_delayed_once_and_arrives_intact() {
        let (sent, mut received) = (values::random(20 * READ_BYTES_MAX + 1), Vec::new());
        let start = Instant::now();
        forward(sent.as_slice(), &mut received).await.unwrap();
        assert_eq!(start.elapsed(), ONE_WAY_DELAY);
        assert!(received == sent);
    }
}
