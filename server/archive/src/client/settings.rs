//! Reads and checks the variables that configure a bucket's client. No error quotes a value, because it may
//! be a secret.

use object_store::{ClientConfigKey, ClientOptions};

/// The longest value of a variable, in bytes. The library panics over a URL of 64 KiB, and escaping can
/// triple a value.
const VALUE_BYTES_MAX: usize = 8 * 1024;

/// The names and values of environment variables.
pub(crate) type Variables = [(String, String)];

/// Returns the value of the variable `name`. An empty one counts as unset.
pub(crate) fn value_of<'v>(variables: &'v Variables, name: &str) -> Option<&'v str> {
    let (_, value) = variables.iter().rfind(|(known, _)| known == name)?;
    Some(value.as_str()).filter(|value| !value.is_empty())
}

/// Returns the value of the variable `name`, which must be fit for a header or a query.
pub(crate) fn word_of<'v>(variables: &'v Variables, name: &str) -> Result<Option<&'v str>, String> {
    match value_of(variables, name) {
        Some(value) if value.len() > VALUE_BYTES_MAX => {
            Err(format!("{name} is longer than {VALUE_BYTES_MAX} bytes"))
        }
        Some(value) if !is_word(value) => {
            Err(format!("{name} has a quote, a space, a line break or another odd character"))
        }
        value => Ok(value),
    }
}

/// Returns the value of the variable `name`, which must be a URL to which a path can be added. It loses its
/// final slashes.
pub(crate) fn endpoint_of<'v>(variables: &'v Variables, name: &str) -> Result<Option<&'v str>, String> {
    match word_of(variables, name)?.map(|url| url.trim_end_matches('/')) {
        Some(url) if scheme_of(url).is_none() => {
            Err(format!("{name} must be an http or https URL without credentials"))
        }
        url => Ok(url),
    }
}

/// Returns the options of an HTTP client from the variables that begin with `prefix`, such as
/// `AZURE_TIMEOUT`. Plain HTTP is allowed if one of `endpoints` uses it.
pub(crate) fn client_options(
    variables: &Variables,
    prefix: &str,
    endpoints: &[Option<&str>],
) -> ClientOptions {
    let mut options = ClientOptions::new();
    for (name, value) in variables.iter().filter(|(_, value)| !value.is_empty()) {
        let key = name.strip_prefix(prefix).and_then(|key| key.to_ascii_lowercase().parse().ok());
        // A content type goes into a header unchecked, and no reader of an archive uses it.
        if let Some(key) = key.filter(|key| *key != ClientConfigKey::DefaultContentType) {
            options = options.with_config(key, value);
        }
    }
    options.with_allow_http(endpoints.iter().flatten().any(|url| scheme_of(url) == Some(Scheme::Http)))
}

/// Whether `text` is printable ASCII without spaces and quotes, as every key and token is.
pub(super) fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"'".contains(&byte))
}

/// Whether the library takes `value` for true.
pub(crate) fn is_true(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].contains(&&*value.to_ascii_lowercase())
}

/// The scheme of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    Http,
    Https,
}

/// Whether `text` is an `http` or `https` URL, which may have a query.
pub(crate) fn is_url(text: &str) -> bool {
    let endpoint = text.split_once('?').map_or(text, |(endpoint, _)| endpoint);
    text.parse::<http::Uri>().is_ok() && scheme_of(endpoint).is_some()
}

/// Returns the scheme of `endpoint`; `None` unless it is a URL to which a path can be added.
pub(crate) fn scheme_of(endpoint: &str) -> Option<Scheme> {
    // The library parses it both ways.
    let (uri, url) = (endpoint.parse::<http::Uri>().ok()?, url::Url::parse(endpoint).ok()?);
    let authority = uri.authority()?;
    let port = authority.as_str().strip_prefix(authority.host())?;
    let is_plain = !authority.host().is_empty() && (port.is_empty() || authority.port_u16().is_some());
    if !is_plain || url.fragment().is_some() || uri.query().is_some() {
        return None;
    }
    match uri.scheme_str()? {
        "http" => Some(Scheme::Http),
        "https" => Some(Scheme::Https),
        _ => None,
    }
}
