//! Fetches a member's report over HTTP/1.1.

use std::collections::BTreeMap;
use std::error::Error;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use kelson_proto::etcdserverpb as pb;
use kelson_shared::base::escape::{QUERY_VALUE_ESCAPES, percent_encoded};
use kelson_shared::base::key_text::bounded;
use kelson_shared::base::version::{KELSON_VERSION, PREVIOUS_RELEASE, is_too_old};
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Access, Dialer, ServerHosts};
use kelson_shared::status::page::{LOGIN_PATH, REPORT_PATH};
use kelson_shared::status::report::{Failure, Login, Problem, Report, Session};
use kelson_shared::status::wait::Wait;
use parking_lot::Mutex;

use crate::common::connection::failure::{
    CA_REMEDY, certificate_advice, is_tls_failure, setup_mistake, untrusted_issuer,
};

/// Largest response that is read, in bytes. A report has less than 2 MiB.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

type AnyError = Box<dyn Error + Send + Sync>;

/// Why a member gave no report.
#[derive(Debug, thiserror::Error)]
pub enum NoReport {
    /// The member does not serve clients yet.
    #[error("the member does not serve yet: {}", .0.explain().0)]
    Waits(Box<Wait>),
    /// No trusted CA has signed the member's certificate.
    #[error("{0} ({CA_REMEDY})")]
    UntrustedIssuer(String),
    /// The member is running, but TLS has failed or the member has denied the request. That says nothing
    /// about its health.
    #[error("{0}")]
    Rejected(String),
    #[error("{0}")]
    Failed(String),
}

impl NoReport {
    /// Describes this failure of the endpoint `url`, with the remedy if the member does not serve yet.
    pub(super) fn at(&self, url: &Url) -> String {
        match self {
            Self::Waits(wait) => format!("{url}: {self} ({}). {}", wait.reason, wait.explain().1),
            _ => format!("{url}: {self}"),
        }
    }
}

/// Fetches reports with one set of credentials.
pub struct Reports {
    dialer: Dialer,
    /// Kept between requests, because a login takes a member tens of milliseconds of CPU.
    tokens: Mutex<BTreeMap<Url, String>>,
}

impl Reports {
    /// Reads the certificates.
    pub fn new(access: &Access) -> anyhow::Result<Self> {
        Ok(Self { dialer: Dialer::for_http(access).map_err(anyhow::Error::msg)?, tokens: Mutex::default() })
    }

    /// See [`Dialer::set_server_hosts`].
    pub fn set_server_hosts(&mut self, server_hosts: ServerHosts) {
        self.dialer.set_server_hosts(server_hosts);
    }

    /// Returns the endpoints that the user has given.
    pub(crate) fn endpoints(&self) -> &[Url] {
        &self.dialer.access.endpoints
    }

    /// Returns the report of the first endpoint that serves one. The error has the cause for each endpoint.
    pub(super) async fn first(&self, prefix: &str) -> anyhow::Result<Bytes> {
        let mut failures = Vec::new();
        for url in self.endpoints() {
            match self.of(url, prefix).await {
                Ok(report) => return Ok(report),
                Err(cause) => failures.push(cause.at(url)),
            }
        }
        bail!(failures.join("; "))
    }

    /// Returns the report of the member at `url`, as JSON.
    pub async fn of(&self, url: &Url, prefix: &str) -> Result<Bytes, NoReport> {
        let encoded_prefix = percent_encoded(prefix, QUERY_VALUE_ESCAPES);
        self.with_query(url, &format!("prefix={encoded_prefix}")).await
    }

    /// As [`Self::of`], for a `query` that is already percent-encoded.
    pub(crate) async fn with_query(&self, url: &Url, query: &str) -> Result<Bytes, NoReport> {
        let limit = self.dialer.access.timeout;
        let result = tokio::time::timeout(limit, self.fetch(url, query)).await;
        let result = result.map_err(|_| NoReport::Failed(format!("no response within {limit:?}")))?;
        let error = match result.map_err(|error| error.downcast()) {
            Ok(report) => return Ok(report),
            Err(Ok(no_report)) => return Err(*no_report),
            Err(Err(error)) => error,
        };
        if let Some(cause) = untrusted_issuer(&*error) {
            return Err(NoReport::UntrustedIssuer(cause));
        }
        if let Some(mistake) = setup_mistake(url, &*error).await {
            return Err(NoReport::Rejected(mistake));
        }
        let causes = std::iter::successors(Some(&*error as &dyn Error), |error| (*error).source());
        let cause = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
            + &certificate_advice(&self.dialer.access, url, &*error);
        Err(match is_tls_failure(url, &*error) {
            true => NoReport::Rejected(cause),
            false => NoReport::Failed(cause),
        })
    }

    async fn fetch(&self, url: &Url, query: &str) -> Result<Bytes, AnyError> {
        let get = |token: Option<&str>| {
            let mut request = Request::get(format!("{REPORT_PATH}?{query}"));
            if let Some(token) = token {
                request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
            }
            exchange(&self.dialer, url, request, Vec::new())
        };
        if self.dialer.access.credentials.is_none() {
            let token = self.dialer.access.token.as_ref();
            return get(token.and_then(|token| token.to_str().ok())).await;
        }
        let cached_token = self.tokens.lock().get(url).cloned();
        if let Some(token) = cached_token
            && let Ok(report) = get(Some(&token)).await
        {
            return Ok(report);
        }
        let mut session = Ok(Bytes::new());
        for pb::AuthenticateRequest { name, password } in self.dialer.access.logins() {
            let post = Request::post(LOGIN_PATH).header(header::CONTENT_TYPE, "application/json");
            session = exchange(&self.dialer, url, post, serde_json::to_vec(&Login { name, password })?).await;
            if session.is_ok() {
                break;
            }
        }
        let Session { token } = serde_json::from_slice(&session?)?;
        self.tokens.lock().extend(token.clone().map(|token| (url.clone(), token)));
        get(token.as_deref()).await
    }
}

/// The error of a report that this release cannot decode, because the member's release is too old.
#[derive(Debug, thiserror::Error)]
#[error(
    "the member runs Kelson {version}, and {KELSON_VERSION} {TOO_OLD_WORDS} {PREVIOUS_RELEASE} and later"
)]
pub struct TooOld {
    /// The member's release.
    pub version: String,
}

/// Words that only the text of [`TooOld`] has.
pub(crate) const TOO_OLD_WORDS: &str = "supports only the reports of";

/// Decodes a report. The version is read first, so that the error is [`TooOld`] if the release explains it.
pub fn parse(json: &[u8]) -> anyhow::Result<Report> {
    #[derive(serde::Deserialize)]
    struct Head {
        version: String,
    }
    const NO_REPORT: &str = "the response is no status report";
    let Head { version } = serde_json::from_slice(json).context(NO_REPORT)?;
    let mut report: Report = match serde_json::from_slice(json) {
        Err(_) if is_too_old(&version) => bail!(TooOld { version: bounded(version) }),
        report => report.context(NO_REPORT)?,
    };
    report.problems = report.problems.into_iter().map(Problem::complete).collect();
    Ok(report)
}

/// Sends one request on a new connection, and returns the body of a successful response.
pub async fn exchange(
    dialer: &Dialer,
    url: &Url,
    request: http::request::Builder,
    body: Vec<u8>,
) -> Result<Bytes, AnyError> {
    let host = if url.is_tcp() { url.authority() } else { "localhost" };
    let request = request.header(header::HOST, host).body(Full::new(Bytes::from(body)))?;
    let stream = dialer.clone().dial(url.clone()).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    let receiving = async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?;
        Ok::<_, AnyError>((head.status, body.to_bytes()))
    };
    let (status, body) = tokio::select! {
        biased;
        received = receiving => received?,
        Err(error) = connection => return Err(error.into()),
    };
    if let (StatusCode::SERVICE_UNAVAILABLE, Ok(wait)) = (status, serde_json::from_slice(&body)) {
        return Err(NoReport::Waits(wait).into());
    }
    let hint = match status {
        StatusCode::OK => return Ok(body),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            " (--user or --cert must name a user with the root role)"
        }
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => {
            " (the status page is on Kelson's client URLs, or on its --listen-client-http-urls, unless \
             --enable-status-page is false)"
        }
        _ => "",
    };
    let cause = serde_json::from_slice(&body).map_or_else(|_| status.to_string(), |Failure { error }| error);
    match hint {
        "" => Err(cause.into()),
        _ => Err(NoReport::Rejected(format!("{cause}{hint}")).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_of_the_previous_release_gets_the_advice_of_this_one() {
        let mut json = serde_json::to_value(Report::default()).unwrap();
        json.as_object_mut().unwrap().remove("reads").unwrap();
        json["database"].as_object_mut().unwrap().remove("largest_prefix").unwrap();
        json["problems"] = serde_json::json!([{
            "kind": "lag", "is_critical": false, "text": "Behind.",
            "parts": {"symptom": "Behind.", "remedy": null, "names_member": false},
        }]);
        let problem = parse(json.to_string().as_bytes()).unwrap().problems.remove(0);
        let kind = problem.kind().unwrap();
        assert_eq!(
            (problem.severity.label(), problem.remedy(), problem.link.as_deref()),
            ("FAULT", kind.remedy(), Some(kind.link()))
        );
    }

    #[test]
    fn a_report_that_does_not_decode_is_blamed_on_its_release_only_if_that_is_too_old() {
        let error = |json: &str| parse(json.as_bytes()).unwrap_err();
        let old = error(r#"{"name": "m1", "version": "0.2.0"}"#);
        assert!(old.is::<TooOld>() && old.to_string().contains("runs Kelson 0.2.0"));
        for json in [&format!(r#"{{"version": "{PREVIOUS_RELEASE}"}}"#), "{}", "<html>"] {
            assert_eq!(error(json).to_string(), "the response is no status report");
        }
        let whole = Report { version: "0.9.0".to_owned(), ..Report::default() };
        assert!(parse(&serde_json::to_vec(&whole).unwrap()).is_ok());
    }
}
