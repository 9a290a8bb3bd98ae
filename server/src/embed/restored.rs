//! The member of `kelson dev --from`, which starts on the data of a backup.

use kelson_storage::auth::{Actor, AuthChange, ROOT};
use kelson_storage::command::Command;

use super::{Cluster, Error};

impl Cluster {
    /// Turns auth off. The users of a backup may have only certificates, and this cluster has no TLS.
    pub(crate) async fn disable_auth(&self) -> Result<(), Error> {
        let failed = |cause: String| Error::Member(format!("cannot turn auth off: {cause}"));
        let node = self.members[0].node().ok_or_else(|| failed("it has stopped".to_owned()))?;
        let command = Box::new(Command::Auth(Box::new(AuthChange::Disable)));
        let outcome = node.propose(Command::AsUser { actor: Actor::named(ROOT), command }).await;
        outcome
            .map_err(|error| failed(error.to_string()))?
            .result
            .map(drop)
            .map_err(|error| failed(format!("{error:?}")))
    }
}
