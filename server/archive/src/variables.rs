//! [`Role`]: the environment variables that the client of a bucket obeys, and what each of them is for.
//!
//! `kelson init` copies variables to the members by their role, and `kelson cluster` recognizes a change of
//! the archive's destination by them.

use kelson_shared::config::archive::Provider;
use object_store::ClientConfigKey;
use object_store::aws::AmazonS3ConfigKey as S3;

use super::google::credential_file::{KEY_VARIABLE, PATH_VARIABLE};

/// What a variable is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// It locates the bucket, or says how to use it.
    Setting,
    /// It is the path of the certificates that the bucket's server is verified with.
    CaBundle,
    /// It names the identity that a [`Role::Secret`] proves.
    Identity,
    /// It is a lasting credential, or the secret half of one.
    Secret,
    /// It holds or names a file of credentials for Google Cloud.
    KeyFile,
    /// It is a credential that expires, or that belongs to one machine's session.
    Temporary,
    /// It says how one machine gets its own credentials.
    Local,
}

impl Role {
    /// Returns the role of the variable `name`; `None` if the client of `provider` ignores it.
    pub fn of(provider: Provider, name: &str) -> Option<Self> {
        let rest = name.strip_prefix(provider.variable_prefix())?;
        Some(match (provider, rest) {
            (_, "CA_BUNDLE") => Self::CaBundle,
            (Provider::S3, _) => Self::of_s3(name.to_ascii_lowercase().parse().ok()?),
            (Provider::Azure, "STORAGE_ACCOUNT_NAME" | "STORAGE_ENDPOINT" | "AUTHORITY_HOST") => {
                Self::Setting
            }
            (Provider::Azure, "TENANT_ID" | "CLIENT_ID") => Self::Identity,
            (Provider::Azure, "STORAGE_ACCOUNT_KEY" | "CLIENT_SECRET" | "STORAGE_SAS_TOKEN") => Self::Secret,
            (Provider::Azure, "STORAGE_TOKEN" | "FEDERATED_TOKEN_FILE") => Self::Temporary,
            (Provider::Azure, "MSI_ENDPOINT") => Self::Local,
            (Provider::Google, "BASE_URL") => Self::Setting,
            (Provider::Google, "BEARER_TOKEN") => Self::Temporary,
            (Provider::Google, _) if [KEY_VARIABLE, PATH_VARIABLE].contains(&name) => Self::KeyFile,
            _ => rest.to_ascii_lowercase().parse::<ClientConfigKey>().map(|_| Self::Setting).ok()?,
        })
    }

    fn of_s3(key: S3) -> Self {
        match key {
            S3::AccessKeyId => Self::Identity,
            S3::SecretAccessKey => Self::Secret,
            S3::Token => Self::Temporary,
            S3::MetadataEndpoint
            | S3::ImdsV1Fallback
            | S3::ContainerCredentialsRelativeUri
            | S3::ContainerCredentialsFullUri
            | S3::ContainerAuthorizationTokenFile
            | S3::WebIdentityTokenFile
            | S3::RoleArn
            | S3::RoleSessionName
            | S3::StsEndpoint => Self::Local,
            _ => Self::Setting,
        }
    }

    /// Whether the variable gives a client credentials.
    pub fn is_credential(self) -> bool {
        matches!(self, Self::Secret | Self::KeyFile | Self::Temporary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_of_the_library_has_a_role() {
        for (provider, name, role) in [
            (Provider::S3, "AWS_DEFAULT_REGION", Some(Role::Setting)),
            (Provider::S3, "AWS_SSE_KMS_KEY_ID", Some(Role::Setting)),
            (Provider::S3, "AWS_ENDPOINT_URL_S3", Some(Role::Setting)),
            (Provider::S3, "AWS_TOKEN", Some(Role::Temporary)),
            (Provider::S3, "AWS_PROFILE", None),
            (Provider::S3, "AZURE_TIMEOUT", None),
            (Provider::Azure, "AZURE_TIMEOUT", Some(Role::Setting)),
            (Provider::Azure, "AZURE_STORAGE_KEY", None),
            (Provider::Google, "GOOGLE_CA_BUNDLE", Some(Role::CaBundle)),
        ] {
            assert_eq!(Role::of(provider, name), role, "{name}");
        }
    }
}
