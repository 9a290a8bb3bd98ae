//! `--auth-root-password-file`: enables auth before the member serves its first client.

use std::time::Duration;

use kelson_raft::node::Node;
use kelson_shared::base::key_text::is_printable;
use kelson_shared::base::secret;
use kelson_shared::config::Config;
use kelson_shared::rpc::password_hash::hash_password;
use kelson_storage::auth::{AuthChange, ROOT, Secret};
use kelson_storage::command::Command;
use tracing::{info, warn};

use super::new_token_key;

const FLAG: &str = "auth-root-password-file";

/// Most bytes that are read of the file. A password has at most 72.
const FILE_BYTES_MAX: u64 = 1024;

/// Pause before a step that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The password for a user root that does not exist yet.
pub(crate) struct RootPassword {
    hash: Secret,
    /// Why it must not be set. That stops no member of a cluster that has its root already.
    refusal: Option<String>,
    /// Whether it has what looks like a comment, which is part of it nevertheless.
    has_comment: bool,
}

/// The state after one step.
enum Progress {
    Enabled,
    Disabled,
    Refused(String),
}

/// Returns why `password` is probably not what the author of its file sees. Root keeps its first password, so
/// correcting the file later would not help.
fn flaw(password: &str) -> Option<&'static str> {
    let is_invisible = |character| character == ' ' || !is_printable(character);
    // A login ignores byte order marks.
    let password = password.trim_start_matches(secret::BOM);
    if password.contains('\n') {
        Some("it has a second line; it must hold only the password")
    } else if password.starts_with(is_invisible) || password.ends_with(is_invisible) {
        Some("the password begins or ends with a space or an invisible character; delete that")
    } else {
        None
    }
}

impl RootPassword {
    /// Reads and hashes the password, which blocks; `None` without the flag. A byte order mark and a final
    /// line break are not part of it.
    pub(crate) fn read(config: &Config) -> Result<Option<Self>, String> {
        let Some(path) = &config.root_password_file else {
            return Ok(None);
        };
        let failed = |why: &str| secret::unusable(FLAG, path, why);
        let text = String::from_utf8(secret::read(FLAG, path, FILE_BYTES_MAX)?)
            .map_err(|_| failed("it is not UTF-8"))?;
        let password = secret::bare(&text);
        if password.is_empty() {
            return Err(failed("it is empty"));
        }
        let hash = hash_password(password, config.auth.bcrypt_cost);
        Ok(Some(Self {
            hash: hash.map_err(|error| failed(&error.to_string()))?,
            refusal: flaw(password).map(failed),
            has_comment: password.contains(" #"),
        }))
    }

    /// Resolves once auth is enabled. Each step follows from the current state, so members may do this
    /// concurrently.
    pub(crate) async fn enable_auth(&self, node: &Node) -> Result<(), String> {
        loop {
            match self.step(node).await {
                Ok(Progress::Enabled) => return Ok(()),
                Ok(Progress::Disabled) => {}
                Ok(Progress::Refused(why)) => return Err(why),
                Err(reason) => {
                    info!(reason, "waiting to enable auth");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Makes the next change towards enabled auth. An error is transient.
    async fn step(&self, node: &Node) -> Result<Progress, String> {
        node.read_index().await.map_err(|error| error.to_string())?;
        let auth = node.reader().auth();
        if auth.is_enabled() {
            return Ok(Progress::Enabled);
        }
        let user = ROOT.to_owned();
        let change = match auth.user(ROOT) {
            None => {
                if let Some(why) = &self.refusal {
                    return Ok(Progress::Refused(why.clone()));
                }
                if self.has_comment {
                    warn!("--{FLAG} has no comments; the whole line is the password");
                }
                let hash = Some(self.hash.clone());
                AuthChange::UserAdd { user, hash }
            }
            Some(root) if !root.has_role(ROOT) => AuthChange::UserGrantRole { user, role: ROOT.to_owned() },
            Some(_) => {
                AuthChange::Enable { token_key: Some(new_token_key().map_err(|error| error.to_string())?) }
            }
        };
        let enables = matches!(change, AuthChange::Enable { .. });
        let outcome = node.propose(Command::Auth(Box::new(change))).await;
        outcome.map_err(|error| error.to_string())?.result.map_err(|rejected| rejected.to_string())?;
        if enables {
            info!("enabled authentication");
        }
        Ok(Progress::Disabled)
    }
}
