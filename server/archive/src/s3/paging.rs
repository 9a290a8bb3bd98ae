//! Makes sure that a listing ends only when the store says so.
//!
//! `object_store` ends a listing at the first page without a continuation token, and ignores `IsTruncated`. A
//! store that knows only the first version of ListObjects sends no token, and continues after a name instead,
//! which it calls the marker. Such a page gets a token with its last name here, and the request with that
//! token gets the marker.

use http::Uri;
use url::form_urlencoded;

use crate::client::listing::{check_cursor, elements, parameter};

/// What the tokens begin with that hold a marker.
const MARKER_TOKEN: &str = "kelson-marker:";

/// Returns the `page` of a listing with a token if more names follow. `query` is that of the library's
/// request.
///
/// # Errors
/// If the page is incomplete, or the listing cannot be continued.
pub(super) fn with_token(page: &str, query: &str) -> Result<String, &'static str> {
    let page = page.trim_end();
    if !page.ends_with("ListBucketResult>") && (page.contains("<Key>") || !page.ends_with("/>")) {
        return Err("the listing is cut off");
    }
    let sent = token_of(query);
    if let Some(token) = elements(page, "NextContinuationToken").find(|token| !token.is_empty()) {
        return check_cursor(token, sent.as_deref()).map(|()| page.to_owned());
    }
    let page = page
        .replace("<NextContinuationToken></NextContinuationToken>", "")
        .replace("<NextContinuationToken/>", "")
        .replace("<NextContinuationToken />", "");
    // Some stores leave the flag out, and only name the marker.
    let is_truncated = match elements(&page, "IsTruncated").next() {
        Some(flag) => flag.trim().eq_ignore_ascii_case("true"),
        None => elements(&page, "NextMarker").any(|marker| !marker.is_empty()),
    };
    if !is_truncated {
        return Ok(page);
    }
    let marker =
        elements(&page, "Key").last().ok_or("the listing is truncated, and has no name to continue from")?;
    let previous = sent.as_deref().and_then(|token| token.strip_prefix(MARKER_TOKEN));
    if previous.is_some_and(|previous| marker <= previous) {
        return Err("the listing is truncated, and the store does not continue it");
    }
    check_cursor(marker, previous)?;
    let (content, closing) = page.split_at(page.rfind('<').unwrap_or_default());
    Ok(format!("{content}<NextContinuationToken>{MARKER_TOKEN}{marker}</NextContinuationToken>{closing}"))
}

/// Returns `uri` with a marker in place of a token from [`with_token`]; `None` if it has no such token.
pub(super) fn request_by_marker(uri: &Uri) -> Option<Uri> {
    let token = token_of(uri.query()?)?;
    let marker = token.strip_prefix(MARKER_TOKEN)?;
    let mut url = url::Url::parse(&uri.to_string()).ok()?;
    let kept = form_urlencoded::parse(uri.query()?.as_bytes())
        .filter(|(name, _)| name != "continuation-token" && name != "start-after");
    // Each version of ListObjects ignores the other's parameter.
    url.query_pairs_mut()
        .clear()
        .extend_pairs(kept)
        .append_pair("marker", marker)
        .append_pair("start-after", marker);
    url.as_str().parse().ok()
}

fn token_of(query: &str) -> Option<String> {
    parameter(query, "continuation-token")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_to_say_that_more_names_follow_gives_one_token() {
        let page = |more: &str| {
            format!(
                "<ListBucketResult><KeyCount>1</KeyCount><Contents><Key>a</Key></Contents>{more}</ListBucketResult>"
            )
        };
        for more in [
            "<NextMarker>a</NextMarker>",
            r#"<IsTruncated xmlns="s3">true</IsTruncated>"#,
            "<IsTruncated>true</IsTruncated><NextContinuationToken />",
        ] {
            let continued = with_token(&page(more), "").unwrap();
            assert_eq!(
                elements(&continued, "NextContinuationToken").collect::<Vec<_>>(),
                ["kelson-marker:a"],
                "{more}"
            );
        }
        let last = page("<IsTruncated>false</IsTruncated><NextMarker>a</NextMarker>");
        assert_eq!(with_token(&last, ""), Ok(last.clone()));
    }
}
