//! [`NamedEndpoint`]: an endpoint as users write it for etcdctl.

use kelson_shared::config::urls::Url;

use crate::common::output::CommandError;
use crate::common::values::invalid;

/// An endpoint, with the text by which etcdctl's output refers to it.
pub(crate) struct NamedEndpoint {
    /// The endpoint as the user or the member list has written it.
    pub name: String,
    pub url: Url,
}

impl NamedEndpoint {
    /// Reads `text` as etcdctl does, which ignores a URL's user and path, and takes `:2379` for a port of
    /// this machine.
    pub(crate) fn parse(text: &str, is_secure: bool) -> anyhow::Result<Self> {
        let name = without_user(text.trim());
        let address = match name.split_once("://") {
            _ if is_unix(&name) => name.clone(),
            Some((scheme, rest)) => format!("{scheme}://{}", host_and_port(rest)),
            None => host_and_port(&name),
        };
        let url = Url::of_endpoint(&address, is_secure).map_err(anyhow::Error::msg)?;
        Ok(Self { name, url })
    }

    /// Reads the `items` of `--endpoints`, and skips the empty ones, such as the one after a final comma.
    pub(super) fn parse_all(items: &[String], is_secure: bool) -> Result<Vec<Self>, CommandError> {
        let endpoints = items.iter().filter(|item| !item.trim().is_empty()).map(|item| {
            Self::parse(item, is_secure).map_err(|cause| {
                let cause = format!("{cause:#}; expected an endpoint such as https://10.0.0.1:2379");
                invalid("--endpoints", &without_user(item), &cause)
            })
        });
        match endpoints.collect::<Result<Vec<_>, _>>()? {
            none if none.is_empty() => Err(CommandError::syntax("--endpoints names no endpoint")),
            endpoints => Ok(endpoints),
        }
    }
}

fn is_unix(endpoint: &str) -> bool {
    let scheme = endpoint.split(':').next().unwrap_or_default();
    ["unix", "unixs"].contains(&scheme.to_ascii_lowercase().as_str())
}

/// Returns `endpoint` without `USER:PASSWORD@`, which no message may show.
fn without_user(endpoint: &str) -> String {
    let start = endpoint.find("://").map_or(0, |index| index + "://".len());
    match endpoint[start..].rsplit_once('@') {
        Some((_, rest)) if !is_unix(endpoint) => [&endpoint[..start], rest].concat(),
        _ => endpoint.to_owned(),
    }
}

fn host_and_port(after_scheme: &str) -> String {
    match after_scheme.split(['/', '?', '#']).next().unwrap_or_default() {
        port if port.starts_with(':') && !port[1..].contains(':') => format!("127.0.0.1{port}"),
        address => address.to_owned(),
    }
}
