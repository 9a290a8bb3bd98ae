//! [`Store`]: the mock's files and faults, and the requests of S3, which Google's XML API has too.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Provider;
use super::identity::Identities;
use super::message::{Request, Response};

/// The names on one page of a listing. With so few, every archive has several pages.
const PAGE_NAMES: usize = 2;

/// The status of the deletion of an immutable file.
pub(super) const LOCKED: u16 = 409;

const OUTAGE_PAGE: &str = "<html><body>Back soon</body></html>";

/// A wrong page of a listing, which comes with the status 200.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListingFault {
    /// A proxy's page.
    Html,
    /// It ends after its first name.
    CutOff,
    /// The first page comes in place of the second.
    Repeated,
}

/// The files and the faults.
#[derive(Default)]
pub struct Store {
    pub provider: Provider,
    pub files: BTreeMap<String, Vec<u8>>,
    pub identities: Identities,
    /// Requests whose first line has this text get this status, this many times. A 302 leads to a page.
    pub refusal: Option<(&'static str, u16, usize)>,
    /// Requests whose first line has this text get no response.
    pub hangs_on: Option<&'static str>,
    /// This many pages have this fault.
    pub listing_fault: Option<(ListingFault, usize)>,
    /// The deletion of this file is refused.
    pub locked_file: Option<String>,
    /// Whether no file can be deleted, and none replaced by a single request.
    pub is_immutable: bool,
    /// The time that the link takes for 16 KiB.
    pub step_time: Duration,
    /// The bytes of a response after which its connection breaks.
    pub breaks_after: Option<usize>,
    /// The bytes of files that have been sent.
    pub bytes_sent: usize,
    /// The parts of unfinished uploads, by the file's name and the part's number or id.
    pub(super) parts: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    /// On Azure, this many uploads in parts lose the race against another upload of their file.
    pub lost_races: usize,
}

impl Store {
    pub(super) fn of(provider: Provider) -> Self {
        Self { provider, ..Self::default() }
    }

    pub(super) fn respond(&mut self, request: &Request) -> Response {
        if let Some((text, status, times @ 1..)) = &mut self.refusal
            && request.line.contains(*text)
        {
            *times -= 1;
            return self.identities.refuse(request, *status);
        }
        if request.path == "/outage" {
            return Response::new(200, OUTAGE_PAGE);
        }
        if request.path.ends_with("/token") {
            return self.identities.issue(request);
        }
        if self.provider != Provider::S3 && !self.identities.admits(request) {
            return self.identities.refuse(request, 401);
        }
        let name = request.path.trim_start_matches("/bucket/").to_owned();
        match (&*request.method, self.provider) {
            ("GET", provider) if request.query.contains(provider.listing()) => self.list(request),
            ("GET" | "HEAD", _) => self.read(&name, request),
            ("PUT", _) if self.is_immutable && self.files.contains_key(&name) => {
                Response::error(403, "RetentionPolicyNotMet", "Not yet.")
            }
            (_, Provider::Azure) => self.change_on_azure(name, request),
            _ => self.change(name, request),
        }
    }

    fn read(&self, name: &str, request: &Request) -> Response {
        let Some(file) = self.files.get(name) else {
            return Response::new(404, "");
        };
        let Some((from, to)) = request.header("range").trim_start_matches("bytes=").split_once('-') else {
            return Response::new(200, file.clone());
        };
        let range = from.parse().expect("a number")..=to.parse().expect("a number");
        Response::new(206, &file[range])
            .with_header("content-range", &format!("bytes {from}-{to}/{}", file.len()))
    }

    fn change(&mut self, name: String, request: &Request) -> Response {
        match (&*request.method, request.parameter("uploadId")) {
            ("POST", None) => drop(self.parts.insert(name, BTreeMap::new())),
            ("POST", Some(_)) => {
                let Some(parts) = self.parts.remove(&name) else {
                    return Response::error(404, "NoSuchUpload", "");
                };
                self.files.insert(name, Vec::from_iter(parts.into_values()).concat());
            }
            ("PUT", Some(_)) => {
                let number = format!("{:0>5}", request.parameter("partNumber").expect("a part's number"));
                self.parts.entry(name).or_default().insert(number, request.body.clone());
            }
            ("PUT", None) => drop(self.files.insert(name, request.body.clone())),
            (_, Some(_)) => drop(self.parts.remove(&name)),
            (_, None) => {
                return match (self.delete(&name), self.provider) {
                    (LOCKED, Provider::Google) => Response::error(403, "RetentionPolicyNotMet", "Not yet."),
                    (LOCKED, _) => Response::error(LOCKED, "ObjectLockedByBucketPolicy", "Not yet."),
                    (status, _) => Response::new(status, ""),
                };
            }
        }
        Response::new(200, "<R><UploadId>1</UploadId><ETag>1</ETag></R>")
    }

    /// Returns the status of the deletion.
    pub(super) fn delete(&mut self, name: &str) -> u16 {
        if self.is_immutable || self.locked_file.as_deref() == Some(name) {
            return LOCKED;
        }
        self.files.remove(name).map_or(404, |_| 202)
    }

    fn list(&mut self, request: &Request) -> Response {
        // A cursor is the number of names before its page.
        let cursor = request.parameter("marker").or(request.parameter("continuation-token"));
        let mut start = cursor.map_or(0, |cursor| cursor.parse().expect("a cursor"));
        let fault = match &mut self.listing_fault {
            Some((fault, times @ 1..)) if *fault != ListingFault::Repeated || start > 0 => {
                *times -= 1;
                Some(*fault)
            }
            _ => None,
        };
        if fault == Some(ListingFault::Repeated) {
            start = 0;
        }
        let prefix = request.parameter("prefix").unwrap_or_default();
        let files = self.files.iter().filter(|(name, _)| name.starts_with(&prefix));
        let mut files = files.skip(start).map(|(name, content)| (&**name, content.len()));
        let on_page = Vec::from_iter(files.by_ref().take(PAGE_NAMES));
        let next = files.next().map(|_| (start + PAGE_NAMES).to_string());
        let (page, row_end) = match self.provider {
            Provider::Azure => (super::azure::page(&on_page, next), "</Blob>"),
            Provider::S3 | Provider::Google => (page(&on_page, next), "</Contents>"),
        };
        let content = match fault {
            Some(ListingFault::Html) => OUTAGE_PAGE,
            Some(ListingFault::CutOff) => page.split_inclusive(row_end).next().expect("the page has text"),
            Some(ListingFault::Repeated) | None => &page,
        };
        Response::new(200, content)
    }
}

fn page(files: &[(&str, usize)], next: Option<String>) -> String {
    let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
    let rows = files
        .iter()
        .map(|(name, size)| format!("<Contents><Key>{name}</Key><Size>{size}</Size>{time}</Contents>"));
    let (rows, is_truncated) = (String::from_iter(rows), next.is_some());
    let token = next.map(|next| format!("<NextContinuationToken>{next}</NextContinuationToken>"));
    format!(
        "<ListBucketResult>{rows}<IsTruncated>{is_truncated}</IsTruncated>{}</ListBucketResult>",
        token.unwrap_or_default()
    )
}
