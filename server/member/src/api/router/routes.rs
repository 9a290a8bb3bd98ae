//! Admission for plain HTTP routes. They share the policy, the identification of callers and the audit log
//! with gRPC.

use http::request::Parts;
use kelson_proto::etcdserverpb::AuthenticateRequest;
use kelson_shared::rpc::errors::ClientError;
use kelson_storage::auth::Actor;
use tokio::time::Instant;

use super::{Router, unknown_path};
use crate::api::services::admission::Admission;
use crate::api::services::{Call, auth};

impl Router {
    /// Checks the caller of `request` against the policy's row for its path. Returns who it is, if it is not
    /// anonymous.
    pub(crate) async fn admit_route(&self, request: &Parts) -> Result<Option<Actor>, ClientError> {
        let mut admission = self.begin_route(request)?;
        let mut call = Call::anonymous(self.member.clone());
        let admitted = admission.admit(&mut call, &request.headers, Instant::now()).await;
        admission.finish(admitted.as_ref().err());
        admitted.map(|()| call.actor().cloned())
    }

    /// Runs Authenticate for `request`, and returns the token. Unlike the RPC, a learner serves it too.
    pub(crate) async fn log_in(
        &self,
        request: &Parts,
        login: AuthenticateRequest,
    ) -> Result<String, ClientError> {
        let mut admission = self.begin_route(request)?;
        admission.describe(&login);
        let response = auth::authenticate(&Call::anonymous(self.member.clone()), login).await;
        admission.finish(response.as_ref().err());
        Ok(response?.token)
    }

    fn begin_route(&self, request: &Parts) -> Result<Admission, ClientError> {
        let path = request.uri.path();
        Admission::of_route(&self.member, path, request.extensions.get().cloned())
            .ok_or_else(|| unknown_path(path))
    }
}
