//! Recognizes the requests for a machine's or a container's identity.
//!
//! Such a service can be reached only from its own machine. A proxy would refuse the request, or return the
//! identity of the machine that the proxy runs on.
//!
//! `IDENTITY_ENDPOINT` or `AZURE_MSI_ENDPOINT` names another service for Azure. For Google Cloud, both
//! `GCE_METADATA_HOST` and its fallback `GCE_METADATA_IP` must be set. Azure's service returns 404 or 410
//! during its updates, so those are retried like a 5xx status.

use http::request::Parts;
use http::{StatusCode, Uri};

use super::settings::{Variables, value_of};

/// The header that Azure's service requires, and the one that Google's does.
const AZURE_HEADER: &str = "metadata";
const GOOGLE_HEADER: &str = "metadata-flavor";

/// What the paths contain at which EC2's service has its session token and the credentials of a role.
const EC2_PATHS: [&str; 2] = ["/latest/api/token", "/latest/meta-data/iam/security-credentials/"];

/// The host to which `AWS_CONTAINER_CREDENTIALS_RELATIVE_URI` is relative.
const ECS_HOST: &str = "169.254.170.2";

/// The metadata services that the clients of an archive may ask.
#[derive(Clone, Debug)]
pub(super) struct MetadataServices {
    /// The agent of EKS Pod Identity, whose requests have no mark of their own.
    container_url: Option<Uri>,
}

impl MetadataServices {
    pub(super) fn new(variables: &Variables) -> Self {
        let url = value_of(variables, "AWS_CONTAINER_CREDENTIALS_FULL_URI");
        Self { container_url: url.and_then(|url| url.parse().ok()) }
    }

    /// Whether `request` is for one of them.
    pub(super) fn serve(&self, request: &Parts) -> bool {
        let Parts { headers, uri, .. } = request;
        headers.contains_key(AZURE_HEADER)
            || headers.contains_key(GOOGLE_HEADER)
            || (!headers.contains_key("x-amz-date") && EC2_PATHS.iter().any(|path| uri.path().contains(path)))
            || uri.host() == Some(ECS_HOST)
            || self.container_url.as_ref() == Some(uri)
    }
}

/// Whether `status`, in response to `request`, means that Azure's service is being updated. Source: the retry
/// guidance in Microsoft's "How to use managed identities on an Azure VM to acquire an access token".
pub(super) fn is_updating(request: &Parts, status: StatusCode) -> bool {
    request.headers.contains_key(AZURE_HEADER) && [StatusCode::NOT_FOUND, StatusCode::GONE].contains(&status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_for_the_identity_of_this_machine_are_recognized() {
        let variable = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://agent/v1");
        let services = MetadataServices::new(&[(variable.0.to_owned(), variable.1.to_owned())]);
        for (url, header, expected) in [
            ("http://service/token", "Metadata", true),
            ("http://service/token", "Metadata-Flavor", true),
            ("http://service/latest/api/token", "accept", true),
            ("http://service/latest/meta-data/iam/security-credentials/role", "accept", true),
            ("http://169.254.170.2/v2/credentials", "accept", true),
            ("http://agent/v1", "authorization", true),
            ("http://agent/v1-bucket/file", "x-amz-date", false),
            ("http://store/latest/api/token/file", "x-amz-date", false),
            ("https://sts/?Action=AssumeRoleWithWebIdentity", "accept", false),
            ("https://login/tenant/oauth2/v2.0/token", "accept", false),
        ] {
            let (request, ()) = http::Request::get(url).header(header, "1").body(()).unwrap().into_parts();
            assert_eq!(services.serve(&request), expected, "{url}");
        }
    }
}
