//! [`Dialect`]: checks Azure's responses before `object_store` reads them, and repeats the parts of an
//! upload.
//!
//! * A page of a listing must be complete, and must lead on to another page or end the listing.
//! * Names that the library cannot represent are replaced in a listing, which would otherwise fail as a
//!   whole.
//! * The response to a batch of deletions must have one result for each. The library takes a missing result
//!   for a success, and panics over a surplus one. It also drops the error code of each, which
//!   therefore goes into the status line.
//!
//! No request is changed, so the library's signatures stay valid.

use std::collections::BTreeSet;

use http_body_util::BodyExt;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};

use crate::client::exchange::{read_text, repeat_part, unusable};
use crate::client::listing::{check_cursor, elements, parameter, with_usable_names};

/// The longest page of a listing, in bytes: 5,000 names of 1,024 characters, each of them escaped, and their
/// properties.
const PAGE_BYTES_MAX: usize = 40 * 1024 * 1024;

/// The longest response to a batch, in bytes: 4 KiB for each of 256 deletions.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// A client that adapts the exchanges with a container, and passes those for credentials on.
#[derive(Debug)]
pub(super) struct Dialect(pub HttpClient);

#[async_trait::async_trait]
impl HttpService for Dialect {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        match parameter(&query, "comp").as_deref() {
            Some("block" | "blocklist") => repeat_part(|| self.0.execute(request.clone())).await,
            Some("list") => {
                let check = |page: &str| checked_page(page, parameter(&query, "marker").as_deref());
                self.send_checked(request, PAGE_BYTES_MAX, check).await
            }
            Some("batch") => {
                let batch = request.body().clone().collect().await?.to_bytes();
                let check = |results: &str| checked_results(results, &String::from_utf8_lossy(&batch));
                self.send_checked(request, BATCH_BYTES_MAX, check).await
            }
            _ => self.0.execute(request).await,
        }
    }
}

impl Dialect {
    /// Sends `request`, and passes the content of a successful response through `check`.
    async fn send_checked(
        &self,
        request: HttpRequest,
        bytes_max: usize,
        check: impl FnOnce(&str) -> Result<String, &'static str>,
    ) -> Result<HttpResponse, HttpError> {
        let response = self.0.execute(request).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        let (parts, text) = read_text(response, bytes_max).await?;
        Ok(HttpResponse::from_parts(parts, check(&text).map_err(unusable)?.into()))
    }
}

/// Returns the `page` of a listing as the library is to read it. `marker` is the one that has asked for the
/// page.
fn checked_page(page: &str, marker: Option<&str>) -> Result<String, &'static str> {
    if !page.contains("<EnumerationResults") {
        return Err("the response is no listing");
    }
    if !page.trim_end().ends_with("</EnumerationResults>") {
        return Err("the listing is cut off");
    }
    if let Some(next) = elements(page, "NextMarker").find(|next| !next.trim().is_empty()) {
        check_cursor(next, marker)?;
    }
    Ok(with_usable_names(page, "Name"))
}

/// Returns the `results` of `batch`, unless they are those of other deletions.
fn checked_results(results: &str, batch: &str) -> Result<String, &'static str> {
    let ids = |multipart: &str| -> BTreeSet<String> {
        let headers = multipart.lines().filter_map(|line| line.split_once(':'));
        let ids = headers.filter(|(name, _)| name.eq_ignore_ascii_case("content-id"));
        ids.map(|(_, id)| id.trim().to_owned()).collect()
    };
    // The refusal of a whole batch has no id, and the library reports it.
    let answered = ids(results);
    match answered.is_empty() || answered == ids(batch) {
        true => Ok(with_error_codes(results)),
        false => Err("the response does not have one result for each deletion"),
    }
}

/// Appends the `x-ms-error-code` of each of the `results` of a batch to its status line.
fn with_error_codes(results: &str) -> String {
    let mut lines: Vec<_> = results.split("\r\n").map(str::to_owned).collect();
    let mut status_line = None;
    for index in 0..lines.len() {
        if lines[index].starts_with("HTTP/1.1 ") {
            status_line = Some(index);
        } else if let Some((name, code)) = lines[index].split_once(':')
            && name.eq_ignore_ascii_case("x-ms-error-code")
            && let Some(status_line) = status_line.take()
        {
            let code: String = code.chars().filter(char::is_ascii_alphanumeric).collect();
            lines[status_line] += &format!(" {code}");
        }
    }
    lines.join("\r\n")
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[test]
    fn odd_names_are_replaced_also_in_an_element_with_attributes() {
        let page = |names: &str| format!("<EnumerationResults>{names}<NextMarker />\n</EnumerationResults>");
        let listed =
            page(r#"<Name>a/b</Name><Name Encoded="true">a//%EF%BF%BF</Name><Name /><Names>/</Names>"#);
        assert_eq!(checked_page(&listed, None), Ok(listed.replace("a//", "a/?/")));
    }

    #[test]
    fn a_marker_that_fits_no_url_is_refused() {
        let marker = "m".repeat(70_000);
        let page = format!("<EnumerationResults><NextMarker>{marker}</NextMarker></EnumerationResults>");
        assert!(checked_page(&page, None).unwrap_err().contains("too long"));
    }

    #[test]
    fn a_batch_needs_one_result_for_each_deletion() {
        let parts =
            |ids: &[u8]| ids.iter().map(|id| format!("--b\r\nContent-ID: {id}\r\n\r\n")).collect::<String>();
        let is_taken = |ids| checked_results(&parts(ids), &parts(&[0, 1])).is_ok();
        assert_eq!([&[1, 0][..], &[0], &[0, 2], &[0, 1, 2]].map(is_taken), [true, false, false, false]);
    }

    /// A store that responds with this status until this time.
    #[derive(Debug)]
    struct Refusing(u16, Instant);

    #[async_trait::async_trait]
    impl HttpService for Refusing {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            let status = if Instant::now() < self.1 { self.0 } else { 201 };
            Ok(http::Response::builder().status(status).body(String::new().into()).unwrap())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_outlasts_a_busy_store_and_no_denial() {
        for (query, status, expected) in [
            ("comp=block&blockid=1", 503, 201),
            ("comp=blocklist", 503, 201),
            ("comp=block&blockid=1", 403, 403),
            ("", 503, 503),
        ] {
            let store = Refusing(status, Instant::now() + std::time::Duration::from_secs(15));
            let request = http::Request::put(format!("/container/file?{query}")).body(String::new().into());
            let response = Dialect(HttpClient::new(store)).call(request.unwrap()).await;
            assert_eq!(response.unwrap().status(), expected, "{query}");
        }
    }
}
