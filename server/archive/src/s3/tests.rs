//! Tests of the S3 client's settings, against a store in memory. No request leaves the process.
//! `server/tests/backup/archive/stores.rs` has those that need a socket.

use std::fmt;

use futures::TryStreamExt;
use http::Method;
use http_body_util::BodyExt;
use kelson_shared::config::archive::Provider;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;

use super::*;

type Request = http::Request<bytes::Bytes>;
type Respond = dyn Fn(&Request) -> (u16, String) + Send + Sync;

#[derive(Clone)]
struct Mock {
    respond: Arc<Respond>,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl fmt::Debug for Mock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mock")
    }
}

#[async_trait::async_trait]
impl HttpService for Mock {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (parts, body) = request.into_parts();
        let request = Request::from_parts(parts, body.collect().await?.to_bytes());
        let (status, body) = (self.respond)(&request);
        self.requests.lock().push(request);
        let response = http::Response::builder().status(status).header("etag", "1");
        Ok(response.body(body.into()).unwrap())
    }
}

const STATIC: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
const ENDPOINT: (&str, &str) = ("AWS_ENDPOINT_URL", "http://store.invalid");

fn open(
    variables: &[(&str, &str)],
    respond: impl Fn(&Request) -> (u16, String) + Send + Sync + 'static,
) -> (Result<AmazonS3, String>, Arc<Mutex<Vec<Request>>>) {
    let mock = Mock { respond: Arc::new(respond), requests: Arc::default() };
    let variables: Vec<_> =
        variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let requests = mock.requests.clone();
    let connector =
        Connector { provider: Provider::S3, connect: Box::new(move |_| Ok(HttpClient::new(mock.clone()))) };
    (build("bucket", &variables, User::Member, connector), requests)
}

fn page(keys: &[&str]) -> String {
    let row = |key: &&str| {
        format!(
            "<Contents><Key>{key}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        )
    };
    format!("<ListBucketResult>{}</ListBucketResult>", keys.iter().map(row).collect::<String>())
}

async fn names(store: &AmazonS3) -> object_store::Result<Vec<String>> {
    store.list(None).map_ok(|file| file.location.to_string()).try_collect().await
}

fn header<'a>(request: &'a Request, name: &str) -> &'a str {
    request.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

#[tokio::test]
async fn uploads_have_a_signed_md5_and_no_newer_checksum_and_files_are_deleted_singly() {
    let created = "<R><UploadId>u</UploadId><ETag>1</ETag></R>";
    let (store, requests) = open(&[STATIC[0], STATIC[1], ENDPOINT], |_| (200, created.into()));
    let (store, path) = (store.unwrap(), Path::from("file"));
    store.put(&path, "abc".into()).await.unwrap();
    let mut upload = store.put_multipart(&path).await.unwrap();
    upload.put_part("abc".into()).await.unwrap();
    upload.complete().await.unwrap();
    store.delete(&path).await.unwrap();
    let requests = requests.lock();
    let methods: Vec<_> = requests.iter().map(|request| request.method().as_str()).collect();
    assert_eq!(methods, ["PUT", "POST", "PUT", "POST", "DELETE"]);
    for request in requests.iter() {
        assert!(!request.headers().keys().any(|name| name.as_str().contains("checksum")));
        if request.method() == Method::PUT {
            // The digest of "abc" in RFC 1321.
            assert_eq!(header(request, "content-md5"), "kAFQmDzST7DWlj99KOF/cg==");
            assert!(header(request, "authorization").contains("SignedHeaders=content-md5;"));
            assert!(header(request, "x-amz-content-sha256").starts_with("ba7816bf"));
        }
    }
}

#[tokio::test]
async fn a_store_that_refuses_the_bucket_in_the_path_gets_it_in_the_host_name() {
    for (code, is_switched) in
        [("SecondLevelDomainForbidden", true), ("PathStyleDomainForbidden", true), ("AccessDenied", false)]
    {
        let (store, requests) =
            open(&[STATIC[0], STATIC[1], ENDPOINT], move |request| match request.uri().host() {
                Some("bucket.store.invalid") => (200, page(&["a"])),
                _ => (403, format!("<Error><Code>{code}</Code></Error>")),
            });
        let store = store.unwrap();
        assert_eq!(names(&store).await.is_ok(), is_switched);
        assert_eq!(store.put(&Path::from("bucket/b"), "".into()).await.is_ok(), is_switched);
        let path = if is_switched { "/bucket/b" } else { "/bucket/bucket/b" };
        assert_eq!(requests.lock().last().unwrap().uri().path(), path);
    }
}

#[tokio::test]
async fn no_name_fails_a_listing_or_passes_for_another() {
    let cases = [
        ("a/b", "a/b"),
        ("a &amp; b&#39;s/c", "a & b's/c"),
        ("a/\u{1}b", "a/?b"),
        ("a/&#x1;b&#10;&#0;&#x7f;", "a/?b???"),
        ("a//b", "a/?/b"),
        ("/a/../b/./c", "?/a/?/b/?/c"),
        ("a/b/", "a/b/?"),
        ("a/b ", "a/b ?"),
    ];
    let listed = page(&cases.map(|(key, _)| key));
    let (store, _) = open(&[STATIC[0], STATIC[1], ENDPOINT], move |_| (200, listed.clone()));
    assert_eq!(names(&store.unwrap()).await.unwrap(), cases.map(|(_, name)| name));
}

#[tokio::test]
async fn temporary_credentials_are_replaced_when_they_expire() {
    let token = tempfile::NamedTempFile::new().unwrap();
    let variables = [
        ENDPOINT,
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://credentials.invalid/"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.path().to_str().unwrap()),
    ];
    // The first ones have expired by the time that they are used again.
    let issued = Mutex::new(0);
    let (store, requests) = open(&variables, move |request| {
        let mut issued = issued.lock();
        if request.uri().host() != Some("credentials.invalid") {
            return (200, page(&[]));
        }
        *issued += 1;
        let year = if *issued == 1 { 2001 } else { 2999 };
        let keys =
            format!(r#""AccessKeyId":"id{issued}","SecretAccessKey":"secret","Token":"token{issued}""#);
        (200, format!(r#"{{{keys},"Expiration":"{year}-01-01T00:00:00Z"}}"#))
    });
    let store = store.unwrap();
    names(&store).await.unwrap();
    store.put(&Path::from("file"), "abc".into()).await.unwrap();
    names(&store).await.unwrap();
    let requests = requests.lock();
    let tokens: Vec<_> = requests.iter().map(|request| header(request, "x-amz-security-token")).collect();
    assert_eq!(tokens, ["", "token1", "", "token2", "token2"]);
    assert!(header(&requests[3], "authorization").contains("Credential=id2/"));
}

#[tokio::test(start_paused = true)]
async fn no_value_of_a_variable_panics() {
    let token = tempfile::NamedTempFile::new().unwrap();
    let file = token.path().to_str().unwrap();
    let setups: [&[(&str, &str)]; 6] = [
        &STATIC,
        &[STATIC[0], STATIC[1], ENDPOINT],
        &[STATIC[0], STATIC[1], ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true")],
        &[ENDPOINT, ("AWS_WEB_IDENTITY_TOKEN_FILE", file), ("AWS_ROLE_ARN", "role")],
        &[
            ENDPOINT,
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file),
            ("AWS_METADATA_ENDPOINT", "http://m.invalid"),
        ],
        &[STATIC[0], STATIC[1], ENDPOINT, ("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms")],
    ];
    let variables = "ACCESS_KEY_ID SECRET_ACCESS_KEY SESSION_TOKEN REGION DEFAULT_REGION BUCKET ENDPOINT_URL ENDPOINT_URL_S3 \
        ENDPOINT_URL_STS METADATA_ENDPOINT CONTAINER_CREDENTIALS_RELATIVE_URI CONTAINER_CREDENTIALS_FULL_URI \
        CONTAINER_AUTHORIZATION_TOKEN_FILE WEB_IDENTITY_TOKEN_FILE ROLE_ARN ROLE_SESSION_NAME CHECKSUM_ALGORITHM S3_EXPRESS \
        VIRTUAL_HOSTED_STYLE_REQUEST UNSIGNED_PAYLOAD SKIP_SIGNATURE REQUEST_PAYER CONDITIONAL_PUT SERVER_SIDE_ENCRYPTION \
        SSE_KMS_KEY_ID SSE_CUSTOMER_KEY_BASE64 DEFAULT_CONTENT_TYPE USER_AGENT TIMEOUT CONNECT_TIMEOUT";
    let values = [
        "",
        "\"eu-west-1\"",
        "a b",
        "a\n",
        "\u{e9}",
        "true",
        "host:1",
        "http://[",
        "/%",
        "a#",
        "a?",
        "xn--",
        "1",
        "@",
    ];
    let mut served = 0;
    for (setup, name) in
        setups.iter().flat_map(|setup| variables.split_whitespace().map(move |name| (setup, name)))
    {
        for value in values {
            let name = format!("AWS_{name}");
            let (store, _) = open(&[setup, &[(&*name, value)][..]].concat(), |_| (200, page(&[])));
            let using = async {
                let store = store.ok()?;
                let listed = names(&store).await;
                store.put(&Path::from("file"), "abc".into()).await.ok().and(listed.ok())
            };
            let outcome = futures::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(using)).await;
            served +=
                usize::from(outcome.unwrap_or_else(|_| panic!("{name}={value:?} with {setup:?}")).is_some());
        }
    }
    assert!(served > 500, "{served}");
    let (store, _) = open(&[STATIC[0], STATIC[1], ("AWS_REGION", values[1])], |_| unreachable!());
    assert!(store.unwrap_err().contains("without quotes"));
}

#[tokio::test(start_paused = true)]
async fn a_page_that_is_no_listing_is_not_an_empty_one() {
    let (store, _) = open(&[STATIC[0], STATIC[1], ENDPOINT], |_| (200, "<html>Back soon</html>".into()));
    assert!(names(&store.unwrap()).await.is_err());
}

#[test]
fn only_urls_are_endpoints() {
    let checked = ["http://[::1]:9000/", "https://s3.example"].map(scheme_of);
    assert_eq!(checked, [Some(Scheme::Http), Some(Scheme::Https)]);
    for text in [
        "",
        "minio:9000",
        "http://a b",
        "http://key:secret@host",
        "http://host:99999",
        "http://:1",
        "http://host:+1",
        "http://1.2.3.4.5",
        "http://host#x",
        "ftp://a",
    ] {
        assert_eq!(scheme_of(text), None, "{text}");
    }
}

fn truncated(keys: &[&str], more: &str) -> String {
    page(keys)
        .replace("</ListBucketResult>", &format!("<IsTruncated>true</IsTruncated>{more}</ListBucketResult>"))
}

#[tokio::test]
async fn a_listing_without_tokens_continues_after_its_last_name() {
    for more in ["", "<NextContinuationToken/>", "<NextMarker>b</NextMarker>"] {
        let respond = move |request: &Request| match request.uri().query().unwrap().contains("&marker=b") {
            true => (200, page(&["c"])),
            false => (200, truncated(&["a", "b"], more)),
        };
        let (store, _) = open(&[STATIC[0], STATIC[1], ENDPOINT], respond);
        assert_eq!(names(&store.unwrap()).await.unwrap(), ["a", "b", "c"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_that_cannot_be_completed_fails() {
    let whole = page(&["a", "b"]);
    for body in [
        truncated(&["a"], ""),
        truncated(&[], ""),
        truncated(&["a"], "<NextContinuationToken>same</NextContinuationToken>"),
        truncated(&["a"], &format!("<NextContinuationToken>{}</NextContinuationToken>", "x".repeat(70_000))),
        whole[..whole.rfind("<Contents>").unwrap()].to_owned(),
    ] {
        let (store, _) = open(&[STATIC[0], STATIC[1], ENDPOINT], move |_| (200, body.clone()));
        names(&store.unwrap()).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn a_part_outlasts_half_a_minute_of_slowdown_and_no_denial() {
    for (status, succeeds) in [(503, true), (403, false)] {
        let began = tokio::time::Instant::now();
        let respond = move |request: &Request| match request.method() == Method::PUT
            && began.elapsed().as_secs() < 30
        {
            true => (status, String::new()),
            false => (200, "<R><UploadId>u</UploadId></R>".to_owned()),
        };
        let (store, _) = open(&[STATIC[0], STATIC[1], ENDPOINT], respond);
        let mut upload = store.unwrap().put_multipart(&Path::from("file")).await.unwrap();
        assert_eq!(upload.put_part("abc".into()).await.is_ok(), succeeds);
    }
}

#[tokio::test]
async fn an_empty_variable_counts_as_unset() {
    let empty = ["AWS_SESSION_TOKEN", "AWS_REGION", "AWS_ENDPOINT"].map(|name| (name, ""));
    let (store, requests) = open(&[&STATIC[..], &[ENDPOINT], &empty].concat(), |_| (200, page(&[])));
    names(&store.unwrap()).await.unwrap();
    let request = &requests.lock()[0];
    assert!(header(request, "authorization").contains("/us-east-1/"));
    assert!(!request.headers().contains_key("x-amz-security-token"));
}

#[tokio::test]
async fn a_name_whose_lookup_is_denied_is_looked_for_in_the_listing() {
    let respond = |request: &Request| match *request.method() {
        Method::HEAD => (403, String::new()),
        _ => (200, page(&["log/1", "log/3"])),
    };
    let store = open(&[STATIC[0], STATIC[1], ENDPOINT], respond).0.unwrap();
    for (name, expected) in [("log/2", false), ("log/3", true), ("log/4", false)] {
        let found = crate::object_bucket::exists(&store, &Path::from(name)).await;
        assert_eq!(found.unwrap(), expected, "{name}");
    }
}
