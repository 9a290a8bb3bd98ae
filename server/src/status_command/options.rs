//! [`Options`]: the flags of `kelson status`, which are named after etcdctl's and read its environment variables.

use crate::config::flags::parse::GrammarError;
use crate::connection_flags::{self, ConnectionFlags, invalid, variable_of};

/// The text of `--help`.
pub(super) const USAGE: &str = r"Usage: kelson status [flags]
  Print what a running member's status page shows. With auth enabled, this needs the root role.

  --endpoints '127.0.0.1:2379'        Client URLs, separated by commas. The first that responds is shown.
  --prefix ''                         Break down the keys and writes below this prefix. \xNN stands for any byte.
  -w, --write-out 'simple'            Output format: simple or json.
  --cacert ''                         CA bundle that verifies the member; by default the system's.
  --cert '', --key ''                 Client certificate and its key.
  --insecure-skip-tls-verify 'false'  Accept any certificate from the member.
  --user ''                           NAME or NAME:PASSWORD. A missing password is read from standard input.
  --password ''                       Password; --user is then only a name.
  --command-timeout '10s'             Time limit for each endpoint.

  A flag that is not given is read from etcdctl's variable for it, such as ETCDCTL_ENDPOINTS or ETCDCTL_CACERT.
";

/// A parsed command line.
pub(super) struct Options {
    pub connection: ConnectionFlags,
    /// Escaped, as the member expects it.
    pub prefix: String,
    pub is_json: bool,
}

impl Options {
    /// Parses `arguments`. `variable` looks up the environment.
    pub(crate) fn parse(
        arguments: &[String],
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, GrammarError> {
        let flags = connection_flags::parse(arguments, &["prefix", "w", "write-out"])?;
        let text = |name: &str| {
            let given = flags
                .iter()
                .rfind(|given| given.name == name || (given.name == "w" && name == "write-out"));
            given
                .map(|given| given.value.clone())
                .or_else(|| variable(&variable_of(name)))
                .filter(|text| !text.is_empty())
        };
        Self::from_texts(text).map_err(GrammarError::Value)
    }

    fn from_texts(text: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        Ok(Self {
            connection: ConnectionFlags::new(&text)?,
            prefix: text("prefix").unwrap_or_default(),
            is_json: match text("write-out").as_deref() {
                None | Some("simple" | "table") => false,
                Some("json") => true,
                _ => return Err(invalid("write-out")("expected simple or json".to_owned())),
            },
        })
    }
}
