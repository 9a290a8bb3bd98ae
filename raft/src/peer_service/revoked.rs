//! Tells a removed member of its removal although its certificate is revoked. Two members that did not learn
//! of it could be a quorum of their old membership, and serve as a second cluster.

use std::io;
use std::sync::Arc;

use kelson_proto::peer;
use kelson_storage::error::Fault;
use tokio::io::AsyncReadExt;

use crate::network::connection::{PeerContext, own_hello};
use crate::network::frame::{FrameReader, FrameWriter, Kind};
use crate::network::transport::Halves;

/// Most bytes that are read from a revoked peer. A hello of 64 members has less than 64 KiB.
const HELLO_BYTES_MAX: u64 = 1 << 20;

/// Reads one hello, and answers only if its sender was removed. The hello changes no state of this member.
pub(super) async fn refuse(context: Arc<PeerContext>, (reader, writer): Halves) -> io::Result<()> {
    let mut reader = FrameReader::new(Box::new(reader.take(HELLO_BYTES_MAX)));
    let hello: peer::Hello = reader.require_within(context.hello_timeout).await?.expect(Kind::Hello)?;
    if hello.cluster_id != context.cluster_id || !context.directory.is_removed(hello.from) {
        return Ok(());
    }
    let answer = peer::Hello {
        cluster_id: context.cluster_id,
        from: context.id,
        to: hello.from,
        removed: true,
        refusal: Fault::Removed.to_string(),
        history: Some(context.history_for(hello.from)),
        ..own_hello(hello.purpose)
    };
    let mut writer = FrameWriter::new(writer);
    writer.put(Kind::Hello, &answer);
    writer.flush_within(context.reply_timeout).await
}
