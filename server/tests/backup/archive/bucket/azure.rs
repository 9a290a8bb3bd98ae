//! The mock's requests of Azure Blob Storage: Put Blob, Put Block, Put Block List, Blob Batch and List Blobs.

use super::Store;
use super::message::{Request, Response};
use super::store::LOCKED;

impl Store {
    pub(super) fn change_on_azure(&mut self, name: String, request: &Request) -> Response {
        let body = || String::from_utf8_lossy(&request.body);
        match request.parameter("comp").as_deref() {
            Some("batch") => return self.delete_batch(&body()),
            Some("block") => {
                let id = request.parameter("blockid").expect("a block's id");
                self.parts.entry(name).or_default().insert(id, request.body.clone());
            }
            Some("blocklist") => {
                // A commit discards all other blocks of its blob, also those of a concurrent upload.
                let mut blocks = self.parts.remove(&name).unwrap_or_default();
                if self.lost_races > 0 {
                    self.lost_races -= 1;
                    blocks.clear();
                }
                let body = body();
                let ids = body.split("<Uncommitted>").skip(1).filter_map(|rest| rest.split('<').next());
                let Some(blocks) = ids.map(|id| blocks.remove(id)).collect::<Option<Vec<_>>>() else {
                    return Response::error(400, "InvalidBlockList", "");
                };
                self.files.insert(name, blocks.concat());
            }
            _ => drop(self.files.insert(name, request.body.clone())),
        }
        Response::new(201, "")
    }

    fn delete_batch(&mut self, batch: &str) -> Response {
        let targets = batch.lines().filter_map(|line| line.strip_prefix("DELETE /bucket/"));
        let names = targets.filter_map(|target| target.split(['?', ' ']).next());
        let results = String::from_iter(names.enumerate().map(|(id, name)| {
            let status = self.delete(name);
            let code = "x-ms-error-code: BlobImmutableDueToPolicy\r\n".repeat(usize::from(status == LOCKED));
            format!("--batch\r\nContent-Type: application/http\r\nContent-ID: {id}\r\n\r\nHTTP/1.1 {status} X\r\n{code}\r\n")
        }));
        Response::new(202, results + "--batch--\r\n")
            .with_header("content-type", "multipart/mixed; boundary=batch")
    }
}

pub(super) fn page(files: &[(&str, usize)], next: Option<String>) -> String {
    let fixed = "<Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified><Content-Type />";
    let rows = String::from_iter(files.iter().map(|(name, size)| {
        format!("<Blob><Name>{name}</Name><Properties>{fixed}<Content-Length>{size}</Content-Length></Properties></Blob>")
    }));
    let marker = next.map_or("<NextMarker />".to_owned(), |next| format!("<NextMarker>{next}</NextMarker>"));
    format!(
        "\u{feff}<?xml version=\"1.0\" encoding=\"utf-8\"?><EnumerationResults><Blobs>{rows}</Blobs>{marker}</EnumerationResults>"
    )
}
