//! Steps that the providers' dialects share: reading a whole response, and repeating a part of an upload.

use std::time::Duration;

use http::response::Parts;
use http_body_util::{BodyExt, Limited};
use object_store::client::{HttpError, HttpErrorKind, HttpResponse};

/// The pauses before the repetitions of a part, in milliseconds. The library repeats the whole series twice
/// more.
const PART_PAUSES_MILLIS: [u64; 7] = [200, 400, 800, 1600, 3200, 6400, 6400];

/// Returns the head of `response` and its content, which may have `bytes_max`. After an error the library
/// repeats the request.
pub(crate) async fn read_text(
    response: HttpResponse,
    bytes_max: usize,
) -> Result<(Parts, String), HttpError> {
    let (parts, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await;
    let body = body.map_err(|error| HttpError::new_boxed(HttpErrorKind::Request, error))?;
    Ok((parts, String::from_utf8_lossy(&body.to_bytes()).into_owned()))
}

/// Returns the error for a response that must not be believed. The library repeats the request.
pub(crate) fn unusable(why: &str) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Request, why.into())
}

/// Calls `send`, and again while the store is busy or unreachable. It sends a part of an upload, or the
/// request that completes one.
pub(crate) async fn repeat_part<F>(send: impl Fn() -> F) -> Result<HttpResponse, HttpError>
where
    F: Future<Output = Result<HttpResponse, HttpError>>,
{
    for pause in PART_PAUSES_MILLIS {
        let result = send().await;
        let is_transient = match &result {
            Ok(response) => {
                response.status().is_server_error() || [408, 429].contains(&response.status().as_u16())
            }
            Err(error) => error.kind() == HttpErrorKind::Request,
        };
        if !is_transient {
            return result;
        }
        // Back off before sending the part again, so that an overloaded store can recover.
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
    send().await
}
