//! [`Node::test_dial`]: finds out whether a new connection to a member would work, which the standing ones do
//! not show.

use std::io;

use futures::future::BoxFuture;

use super::Node;
use crate::codec::invalid;
use crate::membership::join::greet;
use crate::network::connection::CLUSTER_ID_MISMATCH;

impl Node {
    /// Opens a new peer connection to `url`, checks that `member` responds there, and closes the connection.
    /// It changes no state at either end. It has no timeout, and may be cancelled.
    ///
    /// # Errors
    /// The dial or a handshake fails, or another member responds.
    pub fn test_dial<'a>(&'a self, member: u64, url: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let context = &self.inner.peers;
            let (_, hello) = greet(&*context.transport, url).await?;
            if hello.cluster_id != context.cluster_id {
                return Err(invalid(CLUSTER_ID_MISMATCH.to_owned()));
            }
            if hello.from != member {
                return Err(invalid(format!("{url} is member {:x}, not {member:x}", hello.from)));
            }
            Ok(())
        })
    }
}
