"""A mock of Google Cloud Storage's XML API on loopback, with one bucket in memory. It has none of the faults of the Rust tests' mock.

    google_mock.py PORT KEY_ID    takes only the tokens that a service account has made with the key KEY_ID
"""

import base64
import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

FILES: dict[str, bytes] = {}
UPLOADS: dict[str, bytes] = {}


class Handler(BaseHTTPRequestHandler):
    def handle_any(self) -> None:
        url, body = urlsplit(self.path), self.rfile.read(int(self.headers.get("content-length", 0)))
        name, query = unquote(url.path).removeprefix("/bucket/"), parse_qs(url.query, keep_blank_values=True)
        header = self.headers.get("authorization", "").removeprefix("Bearer ").split(".")[0]
        if not header or json.loads(base64.urlsafe_b64decode(header + "=="))["kid"] != sys.argv[2]:
            return self.respond(401)
        if "list-type" in query:
            row = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            rows = (row.format(key, len(file)) for key, file in sorted(FILES.items()) if key.startswith(query["prefix"][0]))
            return self.respond(200, f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode())
        match self.command, "uploadId" in query:
            case "POST", False:
                UPLOADS[name] = b""
            case "POST", True:
                FILES[name] = UPLOADS.pop(name)
            case "PUT", True:
                UPLOADS[name] += body
            case "PUT", False:
                FILES[name] = body
            case _:
                return self.read(name)
        return self.respond(200, b"<R><UploadId>1</UploadId><ETag>1</ETag></R>")

    do_GET = do_HEAD = do_POST = do_PUT = handle_any

    def read(self, name: str) -> None:
        if name not in FILES:
            return self.respond(404)
        if "range" not in self.headers:
            return self.respond(200, FILES[name])
        first, last = map(int, self.headers["range"].removeprefix("bytes=").split("-"))
        return self.respond(206, FILES[name][first : last + 1], {"content-range": f"bytes {first}-{last}/{len(FILES[name])}"})

    def respond(self, status: int, content: bytes = b"", headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        fixed = {"content-length": str(len(content)), "etag": "1", "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        for name, value in (fixed | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
