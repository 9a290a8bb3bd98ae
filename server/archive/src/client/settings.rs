//! Reads and checks the variables that configure a bucket's client. No error quotes a value, because it may
//! be a secret.

use std::time::Duration;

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

/// Parses a duration as the library does, whose parser is private: a sum of terms such as `1.5 min`, in any
/// order. jiff knows the units, but takes them only in descending order, and `M` for months not at all.
pub(super) fn duration_of(text: &str) -> Option<Duration> {
    let text: String = text.split_whitespace().collect();
    let (mut rest, mut seconds) = (text.as_str(), 0.0);
    loop {
        let (number, tail) = rest.split_at(rest.find(|sign: char| !sign.is_ascii_digit() && sign != '.')?);
        let (unit, tail) = tail.split_at(tail.find(|sign: char| !sign.is_alphabetic()).unwrap_or(tail.len()));
        let unit: jiff::Span = format!("1{}", if unit == "M" { "month" } else { unit }).parse().ok()?;
        let length = unit.to_duration(jiff::civil::Date::ZERO).ok()?;
        seconds += number.parse::<f64>().ok()? * length.as_secs_f64();
        if tail.is_empty() {
            return Duration::try_from_secs_f64(seconds).ok();
        }
        rest = tail;
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_the_units_and_the_liberties_of_the_library() {
        for (text, millis) in [
            ("30s", 30_000),
            ("  10 seconds\n", 10_000),
            ("2min", 120_000),
            ("1.5h 30m", 7_200_000),
            ("1s1hr1s", 3_602_000),
            ("0.5d", 43_200_000),
            ("1wk", 604_800_000),
            ("500msec 250000µs 250000000nanos", 1000),
        ] {
            assert_eq!(duration_of(text).map(|time| time.as_millis()), Some(millis), "{text}");
        }
        for text in ["1M", "2months", "100000000y"] {
            assert!(duration_of(text) > duration_of("4w"), "{text}");
        }
        for text in ["", "30", "s", "-5s", "1h-5s", "5s ago", "1s2", "1.2.3s", "1e3s", "PT5S", "1:00:00"] {
            assert_eq!(duration_of(text), None, "{text}");
        }
    }
}
