//! Turns the error of a bucket's client into one line that has the cause, and no credentials.

use kelson_shared::base::key_text::printable;
use kelson_shared::config::archive::Provider;

/// Longest text of an error before its XML, and of each element of that, in characters. They are cut
/// separately, so that a long URL cannot displace the cause.
const HEAD_CHARS_MAX: usize = 800;
const ELEMENT_CHARS_MAX: usize = 400;

/// The elements of an XML error that explain it. Google Cloud and Azure put only a general phrase into
/// `Message`. Other elements can quote the request's headers, with temporary credentials that are in no
/// variable.
const ELEMENTS: [&str; 4] = ["Code", "Message", "Details", "AuthenticationErrorDetail"];

/// The words, in lower case, after which Azure quotes the request.
const BEFORE_QUOTED_REQUEST: &str = "string to sign";

/// The words after which Azure quotes a signature.
const BEFORE_QUOTED_SIGNATURE: &str = "in the HTTP request '";

/// Returns the text of an error without the credentials in the environment.
pub(super) fn redacted(text: &str) -> String {
    let is_secret = |name: &str| {
        Provider::ALL.iter().any(|provider| name.starts_with(provider.variable_prefix()))
            && (name.contains("KEY") || name.contains("SECRET") || name.ends_with("TOKEN"))
    };
    let variables = std::env::vars_os().filter(|(name, _)| is_secret(&name.to_string_lossy()));
    let secrets: Vec<_> = variables.filter_map(|(_, value)| value.into_string().ok()).collect();
    without_credentials(text, &secrets)
}

/// Returns the text of an error without `secrets` and without the queries of URLs. Of an XML response, only
/// [`ELEMENTS`] remain.
fn without_credentials(text: &str, secrets: &[String]) -> String {
    let (head, xml) = text.split_at(text.find('<').unwrap_or(text.len()));
    let element = |name: &&str| xml.split_once(&format!("<{name}>"))?.1.split('<').next();
    let elements = ELEMENTS.iter().filter_map(element);
    let elements = elements.map(|text| (without_request(&unescaped(text)), ELEMENT_CHARS_MAX));
    let cleaned = |(mut part, chars_max): (String, usize)| {
        for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
            part = part.replace(secret, "<redacted>");
        }
        let words = part.split_whitespace().filter_map(|word| word.split('?').next());
        let part = printable(&words.collect::<Vec<_>>().join(" "));
        part.chars().take(chars_max).collect::<String>()
    };
    let parts = std::iter::once((head.to_owned(), HEAD_CHARS_MAX)).chain(elements);
    let parts: Vec<_> = parts.map(cleaned).filter(|part| !part.is_empty()).collect();
    parts.join(" ")
}

fn unescaped(xml: &str) -> String {
    let entities = [("&apos;", "'"), ("&#39;", "'"), ("&quot;", "\""), ("&amp;", "&")];
    let replace = |text: String, (entity, character)| text.replace(entity, character);
    entities.into_iter().fold(xml.to_owned(), replace)
}

/// Removes what Azure quotes of a request whose signature does not match.
fn without_request(text: &str) -> String {
    let text = match text.to_ascii_lowercase().find(BEFORE_QUOTED_REQUEST) {
        Some(start) => text[..start].rsplit_once(". ").map_or(&text[..start], |(sentences, _)| sentences),
        None => text,
    };
    match text.split_once(BEFORE_QUOTED_SIGNATURE) {
        Some((before, rest)) => {
            let after = rest.split_once('\'').map_or("", |(_, after)| after);
            format!("{before}{BEFORE_QUOTED_SIGNATURE}<redacted>'{after}")
        }
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_cause_and_loses_the_credentials() {
        let text = "POST https://sts/?WebIdentityToken=t1 failed for AKIA1: <?xml?><Error><Code>Denied</Code>\
                    <Message>No\nway</Message><CanonicalRequest>x-amz-security-token:t2</CanonicalRequest></Error>";
        assert_eq!(
            without_credentials(text, &["AKIA1".to_owned()]),
            "POST https://sts/ failed for <redacted>: Denied No way"
        );
    }

    #[test]
    fn the_details_of_google_and_azure_remain_without_what_they_quote_of_the_request() {
        for (element, detail, expected) in [
            ("Details", "Permission &apos;create&apos; denied", "Permission 'create' denied"),
            ("Details", "a&amp;b may not GET /b?sig=s1", "<redacted> may not GET /b"),
            (
                "AuthenticationErrorDetail",
                "Signature did not match. String to sign used was rw\ns1",
                "Signature did not match",
            ),
            (
                "AuthenticationErrorDetail",
                "The MAC signature found in the HTTP request 's1=' is wrong. Server used following string to sign: 'GET\ns2'.",
                "The MAC signature found in the HTTP request '<redacted>' is wrong",
            ),
        ] {
            let text =
                format!("403: <Error><Message>Denied.</Message><{element}>{detail}</{element}></Error>");
            let line = without_credentials(&text, &["a&b".to_owned()]);
            assert_eq!(line, format!("403: Denied. {expected}"));
        }
    }

    #[test]
    fn a_long_url_and_a_long_message_do_not_displace_the_cause() {
        let long = "x".repeat(5000);
        let text = format!("{long}<Message>{long}</Message><Details>the cause</Details>");
        let line = without_credentials(&text, &[]);
        assert!(line.ends_with(" the cause") && line.len() < 1300, "{line}");
    }
}
