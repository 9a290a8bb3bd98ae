//! [`Inbound`]: the accepting end of a standing connection, which shows the dialer that its bytes arrive.

use std::io;

use tokio::time::Interval;

use super::frame::{Frame, FrameReader, FrameWriter, Kind};

/// An accepted connection whose handshake has completed.
pub(crate) struct Inbound {
    pub(super) reader: FrameReader,
    pub(crate) writer: FrameWriter,
    ticks: Interval,
    /// The bytes that were received and sent by the last tick.
    counted: (u64, u64),
}

impl Inbound {
    /// Wraps the halves of a connection. It sends keepalives at `ticks`.
    pub(crate) fn new(reader: FrameReader, writer: FrameWriter, ticks: Interval) -> Self {
        Self { reader, writer, ticks, counted: (0, 0) }
    }

    /// Returns the next frame, or `None` if the connection has ended. It is cancel safe.
    ///
    /// Meanwhile it writes `Alive` at each tick before which bytes have arrived and none have left. So
    /// neither a slow fsync nor a large frame on a slow link looks like silence to the dialer.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Frame>> {
        loop {
            tokio::select! {
                biased;
                _ = self.ticks.tick() => self.acknowledge().await?,
                frame = self.reader.next() => match frame? {
                    Some(Frame { kind: Kind::Alive, .. }) => {}
                    frame => return Ok(frame),
                },
            }
        }
    }

    /// Returns the number of bytes that have arrived, including keepalives and the start of an incomplete
    /// frame.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.reader.received_bytes().get()
    }

    async fn acknowledge(&mut self) -> io::Result<()> {
        let (received, sent) = (self.received_bytes(), self.writer.sent_bytes());
        if received > self.counted.0 && sent == self.counted.1 {
            self.writer.put_bytes(Kind::Alive, b"");
            self.writer.flush().await?;
        }
        self.counted = (received, self.writer.sent_bytes());
        Ok(())
    }
}
