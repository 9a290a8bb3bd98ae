//! What `kelson init --archive-url` copies for Azure and Google Cloud. It contacts nothing.
//! `e2e/docs/test_clouds.py` runs clusters on those files.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use kelson_launcher::{command_in, outcome};

use super::bucket::identity::{login, service_account};
use crate::backup::tools::kelson;

/// Runs `script` in `directory`, with `kelson` as a command and without this process's variables.
fn run(directory: &Path, script: &str) -> Result<String, String> {
    let mut shell = command_in(Path::new("sh"), directory);
    shell.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    let script = format!("umask 0; kelson() {{ '{}' \"$@\"; }}\n{script}", kelson().display());
    outcome(shell.args(["-ec", &script]))
}

#[test]
fn azures_lasting_credentials_take_the_place_of_earlier_ones() {
    let scratch = tempfile::tempdir().unwrap();
    let init = |variables: &str, members: &str| {
        run(scratch.path(), &format!("{variables} kelson init c {members} --archive-url az://b/p"))
    };
    assert!(init("", "m1=a").unwrap_err().contains("needs AZURE_STORAGE_ACCOUNT_NAME"));
    let copied = |file: &str| {
        run(scratch.path(), &format!("cd c; set -a; . ./{file}; env | grep -E '^(AZURE|AWS)' | sort | xargs"))
    };
    for (variables, members, expected) in [
        (
            "AZURE_STORAGE_ACCOUNT_KEY=a2V5 AWS_REGION=north",
            "m1=a",
            "AZURE_STORAGE_ACCOUNT_KEY=a2V5 AZURE_STORAGE_ACCOUNT_NAME=n\n",
        ),
        (
            "AZURE_STORAGE_SAS_TOKEN='sv=1&sig=2'",
            "",
            "AZURE_STORAGE_ACCOUNT_NAME=n AZURE_STORAGE_SAS_TOKEN=sv=1&sig=2\n",
        ),
        (
            "AZURE_FEDERATED_TOKEN_FILE=f AZURE_CLIENT_ID=workstation AZURE_STORAGE_TOKEN=t",
            "",
            "AZURE_STORAGE_ACCOUNT_NAME=n AZURE_STORAGE_SAS_TOKEN=sv=1&sig=2\n",
        ),
    ] {
        init(&format!("AZURE_STORAGE_ACCOUNT_NAME=n {variables}"), members).unwrap();
        assert_eq!(["cluster.env", "m1/kelson.env"].map(|file| copied(file).unwrap()), [expected; 2]);
    }
}

#[test]
fn googles_key_reaches_each_member_and_a_login_none() {
    let scratch = tempfile::tempdir().unwrap();
    let init = |contents: &str, members: &str| {
        fs::write(scratch.path().join("key"), contents).unwrap();
        run(
            scratch.path(),
            &format!("GOOGLE_APPLICATION_CREDENTIALS=key kelson init c {members} --archive-url gs://b/p"),
        )
    };
    assert!(init("{", "m1=a").unwrap_err().contains("is not a JSON object"));
    assert!(init(&login().to_string(), "m1=a m2=b").unwrap().contains("no persistent credentials"));
    run(scratch.path(), "! grep -r -e GOOGLE -e refresh_token c").unwrap();

    let (old, new) = (service_account().to_string(), format!("{:#}", service_account()));
    init(&old, "").unwrap();
    init(&new, "").unwrap();
    run(scratch.path(), "kelson certs member c m3=c; mv c moved").unwrap();
    for directory in [".", "m1", "m2", "m3"] {
        let path = scratch.path().join("moved").join(directory).join("google.json");
        assert_eq!(fs::read_to_string(&path).unwrap(), new);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
    let script = r#"cd moved; grep -c GOOGLE cluster.env; grep GOOGLE m3/kelson.env
        . ./cluster.env; cd /; cat "$GOOGLE_APPLICATION_CREDENTIALS""#;
    assert_eq!(
        run(scratch.path(), script).unwrap(),
        format!("1\nGOOGLE_APPLICATION_CREDENTIALS=/etc/kelson/google.json\n{new}")
    );
}
