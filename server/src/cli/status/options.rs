//! [`Options`]: the flags of `kelson status`, which are named after etcdctl's and read its environment variables.

use crate::cli::connection_flags::{self, ConnectionFlags, invalid, is_json, value_of};
use crate::config::flags::go_value::parse_bool;
use crate::config::flags::parse::GrammarError;

/// The text of `--help`, up to the connection flags.
pub(super) const USAGE: &str = r"Usage: kelson status [flags]
  Print what a running member's status page shows. With auth enabled, this needs the root role.

  --endpoints '127.0.0.1:2379'        Client URLs, separated by commas. The first that responds is shown.
  --prefix ''                         Break down the keys and writes below this prefix. \xNN stands for any byte.
  -w, --write-out 'simple'            Output format: simple or json.
  --serve 'false'                     Serve the page on 127.0.0.1 with these credentials, until Ctrl-C.
  --port ''                           The port for --serve; by default a free one.
";

/// A parsed command line.
pub(super) struct Options {
    pub connection: ConnectionFlags,
    /// Escaped, as the member expects it.
    pub prefix: String,
    pub is_json: bool,
    /// The port on which to serve the page; 0 for any.
    pub serve: Option<u16>,
}

impl Options {
    /// Parses `arguments`, and reads the environment.
    pub(crate) fn parse(arguments: &[String]) -> Result<Self, GrammarError> {
        let flags = connection_flags::parse_with_switches(
            arguments,
            &["prefix", "w", "write-out", "port"],
            &["serve"],
        )?;
        Self::from_texts(|name| value_of(&flags, name)).map_err(GrammarError::Value)
    }

    fn from_texts(text: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let serves = text("serve").map_or(Ok(false), |text| parse_bool(&text));
        let port = text("port").map(|port| port.parse::<u16>()).transpose();
        let port = port.map_err(|error| invalid("port")(error.to_string()))?;
        Ok(Self {
            connection: ConnectionFlags::new(&text)?,
            prefix: text("prefix").unwrap_or_default(),
            is_json: is_json(text("write-out"))?,
            serve: match (serves.map_err(invalid("serve"))?, port) {
                (false, Some(_)) => return Err("--port needs --serve".to_owned()),
                (serves, port) => serves.then(|| port.unwrap_or(0)),
            },
        })
    }
}
