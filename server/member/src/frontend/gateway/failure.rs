//! [`Failure`]: a gRPC status other than OK, and its forms in JSON and HTTP.

use http::{HeaderMap, StatusCode};
use kelson_shared::base::escape::percent_decoded_lossy;
use kelson_shared::rpc::errors::{ClientError, Code};

use crate::rpc::grpc::encode::{GRPC_MESSAGE, GRPC_STATUS};

/// The HTTP status for each gRPC code, by its number. Source: grpc-gateway's `HTTPStatusFromCode`.
const HTTP_STATUS: [u16; 17] =
    [200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401];

/// The reason that a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    code: u8,
    message: String,
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self { code: error.code().number(), message: error.text().to_owned() }
    }
}

impl Failure {
    /// Returns the status in the headers or trailers of a gRPC response, or `None` if they have none.
    pub(crate) fn status_in(headers: &HeaderMap) -> Option<Result<(), Self>> {
        let code = headers.get(GRPC_STATUS)?.to_str().ok()?.parse().ok()?;
        if code == 0 {
            return Some(Ok(()));
        }
        let message = headers.get(GRPC_MESSAGE).map(|message| percent_decoded_lossy(message.as_bytes()));
        Some(Err(Self { code, message: message.unwrap_or_default() }))
    }

    /// The status of a response that carries only this failure.
    pub(crate) fn http_status(&self) -> StatusCode {
        let status = HTTP_STATUS.get(usize::from(self.code));
        status
            .and_then(|&status| StatusCode::from_u16(status).ok())
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// The value of `WWW-Authenticate`, which accompanies Unauthenticated.
    pub(crate) fn challenge(&self) -> Option<&str> {
        (self.code == Code::Unauthenticated.number()).then_some(&self.message)
    }

    /// The body of a failed unary call. Up to release 3.5, etcd repeats the message in `error`, and clients
    /// such as etcd3-py and Patroni before 4.1.1 read only that field.
    pub(crate) fn to_json(&self) -> String {
        let message = serde_json::Value::from(self.message.as_str());
        format!(r#"{{"error":{message},"code":{},"message":{message}}}"#, self.code)
    }

    /// The last line of a failed stream.
    pub(crate) fn to_line(&self) -> String {
        let message = serde_json::Value::from(self.message.as_str());
        format!("{{\"error\":{{\"code\":{},\"message\":{message}}}}}\n", self.code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_survives_the_trailers_and_stays_text_in_json() {
        let error = ClientError::other(Code::NotFound, "100%41 \"é\"\r\n");
        let response = crate::rpc::grpc::encode::failure(&error);
        let failure = Failure::status_in(response.headers()).unwrap().unwrap_err();
        let text = r#""100%41 \"é\"\r\n""#;
        assert_eq!(failure.to_json(), format!(r#"{{"error":{text},"code":5,"message":{text}}}"#));
        assert_eq!(failure.to_line().trim_end(), format!(r#"{{"error":{{"code":5,"message":{text}}}}}"#));
        assert_eq!(failure.http_status(), StatusCode::NOT_FOUND);
    }
}
