//! The credentials of Azure and Google Cloud: each kind, their renewal, wrong values, and that no output has
//! them.

use kelson_launcher::http::get;
use kelson_launcher::{Member, eventually};
use serde_json::json;

use super::Archive;
use super::bucket::identity::{FEDERATED_TOKEN_FILE, Identity, SECRET, assertion, service_account};
use super::bucket::{Bucket, Provider};
use super::isolation::isolated;
use crate::backup::data::Client;
use crate::backup::member::cluster;

/// What `list` says if it has reached a bucket without files.
const REACHED: &str = "there is no archive at";

fn all_identities() -> impl Iterator<Item = Identity> {
    Identity::STATIC.into_iter().chain(Identity::RENEWED)
}

/// Returns what `list` says of a bucket without files. It must not panic, and must not print a credential.
fn listed(archive: &Archive, case: &str) -> String {
    let said = archive.run("list").expect_err(case);
    assert!(said.starts_with("exit status: 1:"), "{case}: {said}");
    assert!(!said.contains(SECRET) && !said.contains("PRIVATE KEY"), "{case}: {said}");
    said
}

#[test]
fn each_identity_archives_without_a_gap_while_its_tokens_expire() {
    let archives_with = async |identity: Identity| {
        let scratch = tempfile::tempdir().unwrap();
        let (bucket, archive) = identity.start(scratch.path());
        let (_member, client) = archive.single("m", &[]).await;
        std::fs::write(scratch.path().join(FEDERATED_TOKEN_FILE), assertion(1)).unwrap();
        bucket.store.lock().identities.epoch = 1;
        let timeline = archive.reaches(client.put("k", b"v", 0).await).await;
        assert_eq!([&timeline["gaps"], &timeline["bases"]], [0, 1], "{identity:?}");
        let has_asked = bucket.store.lock().identities.requests > 0;
        assert_eq!(has_asked, Identity::RENEWED.contains(&identity), "{identity:?}");
    };
    for provider in [Provider::Azure, Provider::Google] {
        let identities = all_identities().filter(|identity| identity.provider() == provider);
        isolated(async || drop(futures::future::join_all(identities.map(&archives_with)).await));
    }
}

#[test]
fn a_variable_that_is_empty_quoted_or_ends_in_a_line_break_causes_no_panic() {
    isolated(async || {
        let mut tried = Vec::new();
        for identity in all_identities() {
            let scratch = tempfile::tempdir().unwrap();
            let (bucket, mut archive) = identity.start(scratch.path());
            let name = |end| identity.provider().variable(end);
            let url = format!("http://{}", bucket.address);
            if matches!(identity, Identity::AzureKey | Identity::GoogleToken) {
                archive.set(&[
                    (&name("TIMEOUT"), "1m"),
                    (&name("CONNECT_TIMEOUT"), "1m"),
                    (&name("USER_AGENT"), "test"),
                ]);
            }
            if identity == Identity::AzureMachine {
                archive.set(&[("IDENTITY_ENDPOINT", &format!("{url}/metadata/identity/oauth2/token"))]);
                archive.set(&[("AZURE_CLIENT_ID", "client")]);
            }
            assert!(listed(&archive, "as it is").contains(REACHED), "{identity:?}");
            let prefixes = match identity.provider() {
                Provider::Azure => ["AZURE_", "IDENTITY_"],
                _ => ["GOOGLE_", "GCE_"],
            };
            let mut variables = archive.variables.clone();
            variables.retain(|name, _| prefixes.iter().any(|prefix| name.starts_with(prefix)));
            for (name, value) in variables {
                for wrong in [String::new(), format!("\"{value}\""), format!("{value}\n")] {
                    archive.set(&[(&name, &wrong)]);
                    let said = listed(&archive, &format!("{identity:?} with {name}={wrong:?}"));
                    tried.push((identity, name.clone(), wrong.chars().last(), said));
                }
                archive.set(&[(&name, &value)]);
            }
        }
        let said = |identity, name: &str, end| {
            let case = tried.iter().find(|case| (case.0, &*case.1, case.2) == (identity, name, end));
            &case.expect(name).3
        };
        for (identity, name) in [
            (Identity::AzureKey, "AZURE_STORAGE_ACCOUNT_KEY"),
            (Identity::AzureKey, "AZURE_STORAGE_ACCOUNT_NAME"),
            (Identity::AzureKey, "AZURE_TIMEOUT"),
            (Identity::AzureSas, "AZURE_STORAGE_SAS_TOKEN"),
            (Identity::AzureToken, "AZURE_STORAGE_TOKEN"),
            (Identity::AzureSecret, "AZURE_TENANT_ID"),
            (Identity::AzureMachine, "IDENTITY_HEADER"),
            (Identity::GoogleToken, "GOOGLE_BEARER_TOKEN"),
            (Identity::GoogleKeyFile, "GOOGLE_APPLICATION_CREDENTIALS"),
            (Identity::GoogleMachine, "GCE_METADATA_HOST"),
        ] {
            let refusal = said(identity, name, Some('"'));
            assert!(refusal.contains(name), "{refusal}");
        }
        // An empty variable counts as unset, and a variable of another kind of credentials is not read.
        for (identity, name, end) in [
            (Identity::AzureKey, "AZURE_STORAGE_ENDPOINT", None),
            (Identity::AzureKey, "AZURE_AUTHORITY_HOST", Some('\n')),
            (Identity::GoogleMachine, "GCE_METADATA_HOST", None),
            (Identity::GoogleMachine, "GOOGLE_BASE_URL", None),
        ] {
            assert!(said(identity, name, end).contains(REACHED), "{name}: {}", said(identity, name, end));
        }
        assert!(said(Identity::AzureSecret, "AZURE_TENANT_ID", None).contains("needs AZURE_CLIENT_ID and"));
    });
}

#[test]
fn a_wrong_key_file_is_named_and_never_quoted() {
    isolated(async || {
        let scratch = tempfile::tempdir().unwrap();
        let (_bucket, mut archive) = Identity::GoogleKeyFile.start(scratch.path());
        let with = |name: &str, value: &str| {
            let mut key = service_account();
            key[name] = value.into();
            key.to_string()
        };
        let key = service_account().to_string();
        for (contents, words) in [
            (json!(key).to_string(), "is not a JSON object"),
            (key[..key.len() / 2].to_owned(), "is not a JSON object"),
            (key.replace("\\n", "\\\\n"), "is not an RSA key"),
            (with("type", "external_account"), "external_account, are not supported"),
            (with("type", "authorized_user"), "has no client_id"),
            (with("gcs_base_url", "http://a b"), "gcs_base_url"),
        ] {
            std::fs::write(scratch.path().join("key.json"), contents).unwrap();
            let said = listed(&archive, words);
            assert!(said.contains(words), "{said}");
        }
        archive.set(&[("GOOGLE_APPLICATION_CREDENTIALS", &key)]);
        assert!(
            listed(&archive, "a key for a path")
                .contains("cannot read the file in GOOGLE_APPLICATION_CREDENTIALS")
        );
    });
}

#[test]
fn an_unusable_token_is_an_error_and_is_not_kept() {
    let response = |token: &str, seconds: u64| {
        json!({"access_token": token, "expires_in": seconds, "expires_on": seconds.to_string()}).to_string()
    };
    let wrong = [
        response("", 3600),
        response(&format!("\"{SECRET}\""), 3600),
        response(SECRET, u64::MAX),
        "<html>Back soon</html>".to_owned(),
        // Its lifetime is long, and as a Unix time it is far ahead too.
        response(&format!("{SECRET}\n"), 1 << 35),
    ];
    let survives_with = async |identity: Identity| {
        let scratch = tempfile::tempdir().unwrap();
        let (bucket, archive) = identity.start(scratch.path());
        for response in &wrong {
            bucket.store.lock().identities.wrong_response = Some(response.clone());
            let said = listed(&archive, response);
            assert!(said.contains("identity service"), "{identity:?}: {said}");
        }
        let mut members = cluster::<1>(scratch.path(), "m");
        archive.start(&mut members, &[]).await;
        members[0].logs("the token from the identity service").await;
        let revision = Client::of(&members[0]).await.put("k", b"v", 0).await;
        bucket.store.lock().identities.wrong_response = None;
        archive.reaches(revision).await;
        assert!(!members[0].log().contains(SECRET));
    };
    isolated(async || drop(futures::future::join_all(Identity::RENEWED.map(&survives_with)).await));
}

#[test]
fn a_hung_identity_service_delays_no_write() {
    let writes_with = async |identity: Identity| {
        let scratch = tempfile::tempdir().unwrap();
        let (bucket, mut archive) = identity.start(scratch.path());
        archive.set(&[(&identity.provider().variable("TIMEOUT"), "1h")]);
        bucket.store.lock().hangs_on = Some("/token");
        let mut members = cluster::<1>(scratch.path(), "m");
        archive.start(&mut members, &[]).await;
        let revision = Client::of(&members[0]).await.put("k", b"v", 0).await;
        bucket.store.lock().hangs_on = None;
        archive.reaches(revision).await;
    };
    let identities = [Identity::AzureWorkload, Identity::GoogleMachine];
    isolated(async || drop(futures::future::join_all(identities.map(&writes_with)).await));
}

/// Returns all that `member` tells of its archive.
async fn reports(member: &Member, archive: &Archive) -> String {
    let doctor = archive.doctor(member);
    doctor + &get(member.endpoint(), "/status/json").await.1 + &member.log()
}

#[test]
fn no_output_has_a_credential_that_a_refusal_quotes() {
    let hides = async |identity: Identity| {
        let scratch = tempfile::tempdir().unwrap();
        let (bucket, archive) = identity.start(scratch.path());
        let (mut member, client) = archive.single("m", &["--log-level=debug"]).await;
        let timeline = archive.reaches(1).await;
        let mut output = String::new();
        let delete = format!("delete --force --apply --timeline {}", super::text(&timeline["timeline"]));
        let deletion = if identity.provider() == Provider::Azure { "comp=batch" } else { "DELETE " };
        let mut cases = vec![
            (identity.provider().listing(), "list"),
            ("/base/", "export --at latest x.db"),
            (deletion, &delete),
        ];
        cases.extend(Identity::RENEWED.contains(&identity).then_some(("/token", "list")));
        for (refused, command) in cases {
            bucket.store.lock().refusal = Some((refused, 403, usize::MAX));
            let said = archive.run(command).expect_err(command);
            for cause in ["Refused", "cause in Details", "cause in AuthenticationErrorDetail"] {
                assert!(said.contains(cause), "{identity:?}: {said}");
            }
            output += &said;
        }
        bucket.store.lock().refusal = Some(("PUT ", 403, usize::MAX));
        client.put("k", b"v", 0).await;
        eventually("a refused upload", async || {
            get(member.endpoint(), "/status/json").await.1.contains("cannot upload a segment")
        })
        .await;
        output += &reports(&member, &archive).await;
        member.kill();
        let store = bucket.store.lock();
        for secret in store.identities.quoted.iter().map(String::as_str).chain([SECRET]) {
            // The text of an error is cut, so the beginning of a long token must not be there either.
            assert!(!output.contains(&secret[..secret.len().min(40)]), "{identity:?}: {secret} in {output}");
        }
    };
    for provider in [Provider::Azure, Provider::Google] {
        let identities = all_identities().filter(|identity| identity.provider() == provider);
        isolated(async || drop(futures::future::join_all(identities.map(&hides)).await));
    }
}

#[test]
fn a_member_with_another_url_asks_no_identity_service() {
    isolated(async || {
        let (scratch, bucket) = (tempfile::tempdir().unwrap(), Bucket::start(Provider::S3));
        // It has the addresses of all three metadata services.
        let archive = bucket.archive(scratch.path());
        let _member = archive.single("m", &[]).await;
        archive.reaches(1).await;
        assert_eq!(bucket.store.lock().identities.requests, 0);
    });
}

#[test]
fn a_metadata_service_is_asked_directly_and_the_bucket_through_the_proxy() {
    isolated(async || {
        for (provider, variable, is_in_pod) in [
            (Provider::Azure, "HTTP_PROXY", false),
            (Provider::Azure, "AZURE_PROXY_URL", false),
            (Provider::Google, "ALL_PROXY", false),
            (Provider::S3, "HTTP_PROXY", false),
            (Provider::S3, "AWS_PROXY_URL", true),
        ] {
            let scratch = tempfile::tempdir().unwrap();
            let (bucket, proxy) = (Bucket::start(provider), Bucket::start(provider));
            proxy.store.lock().refusal = Some(("", 403, usize::MAX));
            let mut archive = bucket.archive_without_credentials(scratch.path());
            archive.variables.retain(|name, _| !name.ends_with("_PROXY"));
            archive.set(&[(variable, &format!("http://{}", proxy.address))]);
            if is_in_pod {
                std::fs::write(scratch.path().join("token"), "proof").unwrap();
                archive.set(&[
                    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &format!("http://{}/pod/token", bucket.address)),
                    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token"),
                ]);
            }
            let said = listed(&archive, variable);
            assert!(bucket.store.lock().identities.requests > 0, "{provider:?} {variable}: {said}");
            // The mock issues no credentials of AWS, so that client never gets to the bucket.
            let has_used_proxy = proxy.store.lock().refusal != Some(("", 403, usize::MAX));
            assert_eq!(has_used_proxy, provider != Provider::S3, "{provider:?} {variable}: {said}");
        }
    });
}

#[test]
fn only_the_metadata_service_of_azure_is_asked_again_after_404_and_410() {
    isolated(async || {
        for (identity, status, is_retried) in [
            (Identity::AzureMachine, 404, true),
            (Identity::AzureMachine, 410, true),
            (Identity::AzureMachine, 400, false),
            (Identity::AzureSecret, 404, false),
        ] {
            let scratch = tempfile::tempdir().unwrap();
            let (bucket, archive) = identity.start(scratch.path());
            bucket.store.lock().refusal = Some(("/token", status, 2));
            let said = listed(&archive, "an update");
            assert_eq!(said.contains(REACHED), is_retried, "{identity:?} {status}: {said}");
        }
    });
}

#[test]
fn credentials_of_azure_that_are_not_read_are_named_in_the_log_and_in_the_refusal() {
    isolated(async || {
        let scratch = tempfile::tempdir().unwrap();
        let (bucket, mut archive) = Identity::AzureMachine.start(scratch.path());
        bucket.store.lock().refusal = Some(("/token", 400, usize::MAX));
        assert!(!listed(&archive, "without them").contains("is ignored"));
        let names = ["AZURE_STORAGE_KEY", "AZURE_STORAGE_CONNECTION_STRING", "AZURE_CLIENT_CERTIFICATE_PATH"];
        archive.set(&names.map(|name| (name, SECRET)));
        let names_all = |text: &str| {
            let line = text.lines().last().unwrap_or_default();
            names.iter().all(|name| line.contains(&format!("{name} is ignored")))
        };
        assert!(names_all(&listed(&archive, "a refusal")));

        bucket.store.lock().refusal = None;
        let (member, _) = archive.single("m", &[]).await;
        let log = member.log();
        assert!(log.lines().any(names_all) && !log.contains(SECRET), "{log}");

        archive.variables.remove("AZURE_STORAGE_ACCOUNT_NAME");
        assert!(names_all(&listed(&archive, "only a connection string")));
    });
}
