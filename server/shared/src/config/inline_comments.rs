//! Warns of the variables whose values seem to end with a comment.
//!
//! systemd's `EnvironmentFile=` and Docker's `--env-file` take a `#` for a comment only at the start of a
//! line. The value is kept as it is, because a member may have its name or its data directory from it.
//!
//! A member refuses to start empty if the path without the comment has its data. A directory that was created
//! with the comment in its name must be renamed when the comment is removed.

use std::path::Path;

use super::archive::Provider;

/// A shell runs this value, and skips the comment itself.
const SHELL_COMMAND: &str = "ETCD_ENCRYPTION_KEY_COMMAND";

/// Logs a warning for each such variable in `environment` that a member reads. It omits the value, which may
/// be a secret.
pub fn warn(environment: &[(String, String)]) {
    for (name, _) in environment.iter().filter(|(name, value)| has_comment(name, value)) {
        tracing::warn!(
            "environment-variable" = name.as_str(),
            "the value seems to end with a comment, which is used as a part of it; a comment needs a line of its own; if the \
             value is the path of this member's data, stop the member and rename that directory when you correct it"
        );
    }
}

/// Fails if a comment in `ETCD_DATA_DIR` hides the member's data.
pub fn check_data_dir(environment: &[(String, String)]) -> Result<(), String> {
    let Some((name, text)) = environment.iter().find(|(name, _)| name == "ETCD_DATA_DIR") else {
        return Ok(());
    };
    let data_dir = Path::new(text);
    let intended = Path::new(text.split('#').next().unwrap_or_default().trim_end());
    let has_data = |directory: &Path| directory.join("member").is_dir();
    match has_comment(name, text) && !has_data(data_dir) && has_data(intended) {
        true => Err(format!(
            "the data directory {data_dir:?} seems to end with a comment, and the member's data is in {intended:?}; \
             move the comment to a line of its own"
        )),
        false => Ok(()),
    }
}

fn has_comment(name: &str, value: &str) -> bool {
    let providers = Provider::ALL.iter().map(|provider| provider.variable_prefix());
    let mut prefixes = providers.chain(["ETCD_", "KELSON_"]);
    // systemd drops the space before the `#` if the value is empty or quoted.
    let has_mark = value.starts_with('#') || [" #", "\t#", "# "].iter().any(|mark| value.contains(mark));
    has_mark && name != SHELL_COMMAND && prefixes.any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_sign_is_a_comment_only_at_the_start_or_next_to_a_space() {
        for (name, value, expected) in [
            ("ETCD_NAME", "m1 # the first", true),
            ("ETCD_NAME", "m1\t#first", true),
            ("ETCD_NAME", "m1# after quotes", true),
            ("ETCD_WAL_DIR", "#none", true),
            ("AWS_REGION", "eu-west-1 # Ireland", true),
            ("ETCD_NAME", "m#1", false),
            ("ETCD_DATA_DIR", "/var/my data", false),
            (SHELL_COMMAND, "cat key # for now", false),
            ("PS1", "# ", false),
        ] {
            assert_eq!(has_comment(name, value), expected, "{name}={value}");
        }
    }
}
