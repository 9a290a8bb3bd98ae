//! [`AuthSettings`]: the flags for tokens, password hashes and the audit log.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::LogOutput;
use super::flags::merge::Values;
use super::flags::quantity;

/// Lifetime of a token unless a flag sets it. Source: etcd.
const TTL_DEFAULT: Duration = Duration::from_secs(300);
/// Longest lifetime of a token. Longer ones are cut to it, so that no sum of times overflows.
const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
/// The bcrypt cost if the flag is outside of 4 to 31. Source: etcd.
const BCRYPT_COST_DEFAULT: u32 = 10;

/// How this member identifies clients. Whether it does is replicated state, which `kelson auth enable`
/// changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthSettings {
    /// `--auth-token`.
    pub token: TokenKind,
    /// How long a token is valid: `--auth-token-ttl`, or the `ttl` option of `jwt`.
    pub token_ttl: Duration,
    /// `--bcrypt-cost`.
    pub bcrypt_cost: u32,
    /// `--client-cert-auth`: whether a client certificate's common name is a user name.
    pub uses_common_name: bool,
    /// `--audit-log`; `None`: no audit log.
    pub audit_log: Option<LogOutput>,
}

/// The kind of token that Authenticate issues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// No token is issued or accepted, so only client certificates identify users.
    None,
    /// Tokens with a MAC under the cluster's own key.
    Simple,
    /// JSON Web Tokens under the operator's key.
    Jwt {
        /// The algorithm, such as `RS256`.
        sign_method: String,
        /// The PEM file of the key that verifies, or of a certificate with it.
        public_key: Option<PathBuf>,
        /// The file of the key that signs.
        private_key: Option<PathBuf>,
    },
}

impl Default for AuthSettings {
    fn default() -> Self {
        Self {
            token: TokenKind::Simple,
            token_ttl: TTL_DEFAULT,
            bcrypt_cost: BCRYPT_COST_DEFAULT,
            uses_common_name: false,
            audit_log: None,
        }
    }
}

impl AuthSettings {
    pub(super) fn new(values: &Values) -> Result<Self, String> {
        let simple_ttl = Duration::from_secs(values.uint("auth-token-ttl"));
        let (token, ttl) = token(&values.text("auth-token"), simple_ttl)
            .map_err(|why| format!("auth: invalid auth options: --auth-token {why}"))?;
        let cost = u32::try_from(values.uint("bcrypt-cost")).ok();
        Ok(Self {
            token,
            token_ttl: if ttl.is_zero() { TTL_DEFAULT } else { ttl.min(TTL_MAX) },
            bcrypt_cost: cost.filter(|cost| (4..=31).contains(cost)).unwrap_or(BCRYPT_COST_DEFAULT),
            uses_common_name: values.bool("client-cert-auth"),
            audit_log: match values.text("audit-log").as_str() {
                "" => None,
                "stderr" => Some(LogOutput::Stderr),
                "stdout" => Some(LogOutput::Stdout),
                path => Some(LogOutput::File(path.into())),
            },
        })
    }
}

/// Parses `kind[,name=value...]`. As in etcd, unknown options are ignored.
fn token(text: &str, simple_ttl: Duration) -> Result<(TokenKind, Duration), String> {
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = BTreeMap::new();
    for part in parts {
        let (name, value) = part
            .split_once('=')
            .ok_or_else(|| format!("has the option {part:?}, which is not name=value"))?;
        if options.insert(name, value).is_some() {
            return Err(format!("has the option {name:?} twice"));
        }
    }
    let option = |name| options.get(name).copied().filter(|value| !value.is_empty());
    match kind {
        "" => Ok((TokenKind::None, simple_ttl)),
        "simple" => Ok((TokenKind::Simple, simple_ttl)),
        "jwt" => {
            let ttl = quantity::duration(option("ttl").unwrap_or("0"))
                .map_err(|why| format!("has a bad ttl: {why}"))?;
            let kind = TokenKind::Jwt {
                sign_method: option("sign-method").ok_or("needs a sign-method")?.to_owned(),
                public_key: option("pub-key").map(PathBuf::from),
                private_key: option("priv-key").map(PathBuf::from),
            };
            Ok((kind, ttl.length()))
        }
        other => Err(format!("is {other:?}, and must be \"simple\" or \"jwt\"")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_options_are_parsed_or_explained() {
        let parse = |text| token(text, Duration::from_secs(7));
        assert_eq!(parse("simple"), Ok((TokenKind::Simple, Duration::from_secs(7))));
        assert_eq!(parse("").unwrap().0, TokenKind::None);
        let jwt =
            TokenKind::Jwt { sign_method: "RS256".into(), public_key: None, private_key: Some("k".into()) };
        assert_eq!(
            parse("jwt,sign-method=RS256,priv-key=k,pub-key=,ttl=10m,other=1"),
            Ok((jwt, Duration::from_secs(600)))
        );
        for (text, why) in [
            ("jwt", "needs a sign-method"),
            ("jwt,ttl", "not name=value"),
            ("jwt,ttl=1s,ttl=2s", "twice"),
            ("jwt,sign-method=HS256,ttl=soon", "bad ttl"),
            ("oauth", "must be"),
        ] {
            assert!(parse(text).unwrap_err().contains(why), "{text}");
        }
    }
}
