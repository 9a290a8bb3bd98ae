//! [`Options`]: the flags of `kelson status`, which are named after etcdctl's and read its environment variables.

use std::path::PathBuf;
use std::time::Duration;

use crate::config::flags::go_value;
use crate::config::flags::parse::{self, Arity, GrammarError};
use crate::config::tls::{KeyPairFiles, TlsSettings};
use crate::config::urls::Url;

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

const VALUED: [&str; 10] = [
    "endpoints",
    "prefix",
    "w",
    "write-out",
    "cacert",
    "cert",
    "key",
    "user",
    "password",
    "command-timeout",
];
const SKIP_VERIFY: &str = "insecure-skip-tls-verify";

/// A parsed command line. It has no `Debug`, because it can hold a password.
pub(super) struct Options {
    pub endpoints: Vec<Url>,
    /// Escaped, as the member expects it.
    pub prefix: String,
    pub is_json: bool,
    pub tls: TlsSettings,
    pub user: Option<String>,
    pub password: Option<String>,
    pub timeout: Duration,
}

impl Options {
    /// Parses `arguments`. `variable` looks up the environment.
    pub(crate) fn parse(
        arguments: &[String],
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, GrammarError> {
        let arity = |name: &str| match name {
            SKIP_VERIFY => Some(Arity::Boolean),
            name => VALUED.contains(&name).then_some(Arity::Valued),
        };
        let line = parse::parse(arguments, arity, |_, _| Ok(())).map_err(|error| match error {
            GrammarError::Help => error,
            _ => GrammarError::Value(error.explain(&[&VALUED[..], &[SKIP_VERIFY]].concat())),
        })?;
        if line.stray.is_some() {
            return Err(GrammarError::Value("it takes only flags".to_owned()));
        }
        let text = |name: &str| {
            let mut flags = line.flags.iter();
            let given = flags.rfind(|given| given.name == name || (given.name == "w" && name == "write-out"));
            let inherited = || variable(&format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_")));
            given
                .map(|given| given.value.clone())
                .or_else(inherited)
                .filter(|text| !text.is_empty())
        };
        Self::from_texts(text).map_err(GrammarError::Value)
    }

    fn from_texts(text: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let or = |name, default: &str| text(name).unwrap_or_else(|| default.to_owned());
        let invalid =
            |name: &'static str| move |cause: String| format!("invalid value for --{name}: {cause}");
        let tls = TlsSettings {
            key_pair: match (text("cert"), text("key")) {
                (Some(certificate), Some(key)) => Some(KeyPairFiles {
                    certificate: certificate.into(),
                    key: key.into(),
                }),
                (None, None) => None,
                _ => return Err("--cert and --key must be given together".to_owned()),
            },
            trusted_ca_file: text("cacert").map(PathBuf::from),
            self_signed: go_value::parse_bool(&or(SKIP_VERIFY, "false")).map_err(invalid(SKIP_VERIFY))?,
            ..TlsSettings::default()
        };
        let is_secure = tls.key_pair.is_some() || tls.trusted_ca_file.is_some() || tls.self_signed;
        let url = |endpoint: &str| match endpoint.trim() {
            url if url.contains("://") || url.starts_with("unix:") || url.starts_with("unixs:") => {
                Url::parse(url)
            }
            address => Url::parse(&format!(
                "{}://{address}",
                if is_secure { "https" } else { "http" }
            )),
        };
        let endpoints: Result<_, _> = or("endpoints", "127.0.0.1:2379").split(',').map(url).collect();
        let timeout = go_value::parse_duration(&or("command-timeout", "10s"));
        Ok(Self {
            endpoints: endpoints.map_err(invalid("endpoints"))?,
            prefix: or("prefix", ""),
            is_json: match or("write-out", "simple").as_str() {
                "simple" | "table" => false,
                "json" => true,
                _ => return Err(invalid("write-out")("expected simple or json".to_owned())),
            },
            tls,
            user: text("user"),
            password: text("password"),
            timeout: timeout.map_err(invalid("command-timeout"))?.length(),
        })
    }
}
