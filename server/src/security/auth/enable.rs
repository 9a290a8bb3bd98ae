//! `--auth-root-password-file`: enables auth before the member serves its first client.

use std::io::Read;
use std::time::Duration;

use kelson_raft::node::Node;
use kelson_storage::auth::{AuthChange, ROOT, Secret};
use kelson_storage::command::Command;
use tracing::info;

use super::new_token_key;
use super::passwords::hash_password;
use crate::config::Settings;

/// Most bytes that are read of the file. A password has at most 72.
const FILE_BYTES_MAX: u64 = 1024;

/// Pause before a step that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The hash of the password for a user root that does not exist yet.
pub(crate) struct RootPassword(Secret);

impl RootPassword {
    /// Reads and hashes the password, which blocks; `None` without the flag. A final line break is not part of it.
    pub(crate) fn read(settings: &Settings) -> Result<Option<Self>, String> {
        let Some(path) = &settings.root_password_file else {
            return Ok(None);
        };
        let failed = |why: String| format!("cannot use --auth-root-password-file {}: {why}", path.display());
        let mut text = String::new();
        let read =
            std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
        read.map_err(|error| failed(error.to_string()))?;
        let password = text.trim_end_matches(['\r', '\n']);
        if password.is_empty() {
            return Err(failed("it is empty".to_owned()));
        }
        let hash = hash_password(password, settings.config.auth.bcrypt_cost);
        Ok(Some(Self(hash.map_err(|error| failed(error.to_string()))?)))
    }

    /// Resolves once auth is enabled. Each step follows from the current state, so members may do this concurrently.
    pub(crate) async fn enable_auth(&self, node: &Node) {
        loop {
            match self.step(node).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(reason) => {
                    info!(reason, "waiting to enable auth");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Returns `true` if auth is enabled, and otherwise makes the next change towards that.
    async fn step(&self, node: &Node) -> Result<bool, String> {
        node.read_index().await.map_err(|error| error.to_string())?;
        let (auth, level) = node.reader().auth_and_level();
        if auth.is_enabled() {
            return Ok(true);
        }
        let user = ROOT.to_owned();
        let change = match auth.user(ROOT) {
            None => AuthChange::UserAdd {
                user,
                hash: Some(self.0.clone()),
            },
            Some(root) if !root.has_role(ROOT) => AuthChange::UserGrantRole {
                user,
                role: ROOT.to_owned(),
            },
            Some(_) => AuthChange::Enable {
                token_key: Some(new_token_key().map_err(|error| error.to_string())?),
            },
        };
        if level < change.feature_level() || node.reader().is_downgrading() {
            return Err(node
                .feature_level_obstacle()
                .unwrap_or_else(|| "auth needs feature level 2".to_owned()));
        }
        let enables = matches!(change, AuthChange::Enable { .. });
        let outcome = node.propose(Command::Auth(Box::new(change))).await;
        outcome
            .map_err(|error| error.to_string())?
            .result
            .map_err(|rejected| rejected.to_string())?;
        if enables {
            info!("enabled authentication");
        }
        Ok(false)
    }
}
