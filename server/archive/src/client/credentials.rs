//! [`CredentialFilter`]: keeps unusable tokens away from `object_store`, and credentials out of its errors.
//!
//! The library panics over a token that cannot be a header's value, and over a lifetime that overflows the
//! clock. The check is made on the identity service's response, because the library would cache a bad token
//! until it expires.

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http_body_util::BodyExt;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use serde_json::Value;
use url::form_urlencoded;

use super::exchange::read_text;
use super::settings::is_word;

/// The longest response of an identity service, and the longest error of any server, in bytes.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;

/// The largest lifetime or Unix time at which a token may expire, in seconds. That is more than 30,000 years.
const EXPIRY_SECONDS_MAX: u64 = 1 << 40;

/// The parameters of a query or a form whose values are credentials.
const SECRET_PARAMETERS: [&str; 4] = ["sig", "client_secret", "client_assertion", "refresh_token"];

/// A client for Azure or Google Cloud that checks the tokens which it receives, and removes a request's
/// credentials from the text of its refusal. Those can come from a file or a service, so the environment does
/// not show them.
#[derive(Debug)]
pub(crate) struct CredentialFilter(pub HttpClient);

#[async_trait::async_trait]
impl HttpService for CredentialFilter {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let headers = request.headers();
        let is_form =
            headers.get(CONTENT_TYPE).is_some_and(|kind| kind == "application/x-www-form-urlencoded");
        let asks_for_token =
            is_form || headers.contains_key("metadata") || headers.contains_key("metadata-flavor");
        let secrets = secrets_of(&request, is_form).await?;
        let response = self.0.execute(request).await?;
        let status = response.status();
        if status.is_success() && !asks_for_token {
            return Ok(response);
        }
        let (parts, text) = read_text(response, RESPONSE_BYTES_MAX).await?;
        let text = match status.is_success() {
            true => checked_token(&text)
                .map_err(|why| HttpError::new_boxed(HttpErrorKind::Unknown, why.into()))?,
            false => secrets.iter().fold(text, |text, secret| text.replace(secret, "[redacted]")),
        };
        Ok(HttpResponse::from_parts(parts, text.into()))
    }
}

/// Returns the credentials in `request`, both as they are sent and decoded.
async fn secrets_of(request: &HttpRequest, is_form: bool) -> Result<Vec<String>, HttpError> {
    let mut parameters = request.uri().query().unwrap_or_default().to_owned();
    if is_form {
        let form = request.body().clone().collect().await?.to_bytes();
        parameters = format!("{parameters}&{}", String::from_utf8_lossy(&form));
    }
    let mut secrets = Vec::new();
    for (name, value) in form_urlencoded::parse(parameters.as_bytes()) {
        if SECRET_PARAMETERS.contains(&&*name) {
            let value = value.trim();
            secrets.extend([form_urlencoded::byte_serialize(value.as_bytes()).collect(), value.to_owned()]);
        }
    }
    for name in [AUTHORIZATION.as_str(), "x-identity-header"] {
        let value = request.headers().get(name).and_then(|value| value.to_str().ok());
        // An authorization is `Bearer TOKEN` or `SharedKey ACCOUNT:SIGNATURE`.
        secrets.extend(value.and_then(|value| value.rsplit([' ', ':']).next()).map(str::to_owned));
    }
    secrets.retain(|secret| !secret.is_empty());
    Ok(secrets)
}

/// Returns the JSON of an identity service's response, if the library can use its token.
fn checked_token(text: &str) -> Result<String, &'static str> {
    let response: Value = serde_json::from_str(text).unwrap_or_default();
    let token = response["access_token"].as_str();
    if !is_word(token.ok_or("the response of the identity service has no token")?) {
        return Err(
            "the token from the identity service is empty, or has a quote, a line break or another odd character",
        );
    }
    let seconds = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
    if ["expires_in", "expires_on"].iter().any(|name| seconds(&response[name]) > Some(EXPIRY_SECONDS_MAX)) {
        return Err("the token from the identity service has an impossible lifetime");
    }
    // The original could have a field twice, of which only one was checked.
    Ok(response.to_string())
}
