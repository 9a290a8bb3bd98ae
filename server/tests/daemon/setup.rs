//! `kelson init` and `kelson certs`: the files that they write, and those that they must leave alone.
//! The tests in `e2e/docs/` and `e2e/cluster/` run clusters on those files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use kelson_launcher::{command, outcome, skip};
use tempfile::TempDir;

use crate::KELSON;

/// The files of one member, and those beside them, as the manual of release 0.6.0 makes them.
const BY_HAND: &str = r#"
umask 077; mkdir c c/m1; cd c
echo 'M1=10.0.0.1
export MEMBERS="m1=$M1"
export ETCDCTL_ENDPOINTS="https://$M1:2379"' > cluster.env
for CA in peer-ca client-ca; do
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650 -subj "/CN=kelson-$CA" \
    -addext keyUsage=critical,keyCertSign,cRLSign -keyout "$CA.key" -out "$CA.crt"
done
openssl rand -base64 32 > data.keys
issue() {
  openssl req -x509 -CA "$1.crt" -CAkey "$1.key" -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 365 \
    -subj "/CN=$3" -addext basicConstraints=critical,CA:FALSE -addext "extendedKeyUsage=$4" \
    ${5:+-addext "subjectAltName=$5"} -keyout "$2.key" -out "$2.crt"
}
cp peer-ca.crt client-ca.crt data.keys m1
issue peer-ca m1/peer m1 serverAuth,clientAuth IP:10.0.0.1
issue client-ca m1/server m1 serverAuth IP:10.0.0.1,IP:127.0.0.1
issue client-ca root root clientAuth
printf '%s\n' ETCD_NAME=m1 ETCD_INITIAL_CLUSTER=m1=https://10.0.0.1:2380 ETCD_INITIAL_CLUSTER_TOKEN=production > m1/kelson.env
"#;

/// A directory in which scripts run, with `kelson` as a command. The cluster's directory in it is `c`.
struct Workstation(TempDir);

impl Workstation {
    fn after(script: &str) -> Self {
        let workstation = Self(tempfile::tempdir().expect("a scratch directory"));
        workstation.run(script);
        workstation
    }

    fn attempt(&self, script: &str) -> Result<String, String> {
        let mut shell = command("sh");
        shell.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let script = format!("umask 0; kelson() {{ '{KELSON}' \"$@\"; }}\n{script}");
        outcome(shell.args(["-ec", &script]).current_dir(self.0.path()))
    }

    fn run(&self, script: &str) -> String {
        self.attempt(script).expect(script)
    }

    /// Returns the mode and the contents of each path. A directory's contents are empty.
    fn files(&self) -> BTreeMap<String, (u32, String)> {
        let read = |path: &str| {
            let full = self.0.path().join(path);
            let mode = full.metadata().expect("it exists").permissions().mode() & 0o777;
            (path.to_owned(), (mode, fs::read_to_string(full).unwrap_or_default()))
        };
        self.run("find . -mindepth 1 | cut -c 3-").lines().map(read).collect()
    }

    /// Returns the paths that `script` adds or changes.
    fn changes(&self, script: &str) -> String {
        let before = self.files();
        self.run(script);
        let changed = self.files().into_iter().filter(|(path, file)| before.get(path) != Some(file));
        Vec::from_iter(changed.map(|(path, _)| path)).join(" ")
    }

    /// As [`Self::changes`], without the members' logs. Whether a renewal adds a line depends on the second
    /// in which it runs.
    fn changes_besides_logs(&self, script: &str) -> String {
        let changes = self.changes(script);
        let paths: Vec<_> = changes.split(' ').filter(|path| !path.ends_with("trust.log")).collect();
        paths.join(" ")
    }

    /// Checks with OpenSSL that each certificate of `member` is for `address`, and has only its own purposes.
    fn verify(&self, member: &str, address: &str) {
        let verify = |ca: &str, purpose: &str, rest: &str| {
            self.attempt(&format!(
                "cd c; openssl verify -x509_strict -CAfile {ca}-ca.crt -purpose {purpose} {rest}"
            ))
        };
        for (ca, purpose, file) in
            [("peer", "sslserver", "peer"), ("peer", "sslclient", "peer"), ("client", "sslserver", "server")]
        {
            verify(ca, purpose, &format!("{address} {member}/{file}.crt")).expect(file);
            let file = format!("c/{member}/{file}");
            assert_eq!(
                self.run(&format!("openssl x509 -in {file}.crt -noout -pubkey")),
                self.run(&format!("openssl pkey -in {file}.key -pubout"))
            );
        }
        verify("client", "sslclient", "root.crt").expect("root is a client");
        verify("client", "sslclient", &format!("{member}/server.crt")).expect_err("a server is no client");
        verify("client", "sslserver", "root.crt").expect_err("a client is no server");
        verify("peer", "sslclient", "root.crt").expect_err("a client is no peer");
    }
}

fn has_openssl() -> bool {
    let version = command("openssl").arg("version").output();
    let is_there = version.is_ok_and(|version| version.stdout.starts_with(b"OpenSSL 3"));
    if !is_there {
        skip("the openssl command of OpenSSL 3");
    }
    is_there
}

#[test]
fn every_file_is_private_and_no_two_clusters_share_a_secret() {
    let workstation =
        Workstation::after("for DIR in c d; do kelson init $DIR m1=10.0.0.1 --archive-url s3://b/p; done");
    let files = workstation.files();
    assert!(files.values().all(|(mode, _)| mode & 0o077 == 0), "{:?}", files.keys());
    let secrets = ["peer-ca.key", "client-ca.key", "archive.key", "root.key"]
        .map(|name| &files[&format!("c/{name}")].1);
    for (path, (_, text)) in files.iter().filter(|(path, _)| path.starts_with("c/m1/")) {
        assert!(secrets.iter().all(|secret| !text.contains(secret.lines().nth(1).unwrap())), "{path}");
    }
    assert!(workstation.run("cat c/.gitignore").contains("/*.db"));
    for name in ["data.keys", "archive.key", "peer-ca.key"] {
        assert_ne!(files[&format!("c/{name}")], files[&format!("d/{name}")]);
    }
    assert_ne!(workstation.run("grep TOKEN c/m1/kelson.env"), workstation.run("grep TOKEN d/m1/kelson.env"));
}

#[test]
fn openssl_accepts_new_and_renewed_certificates_strictly() {
    if !has_openssl() {
        return;
    }
    let workstation = Workstation::after("kelson init c m1=fd00::1 m2=db2.example.com");
    for _ in 0..2 {
        workstation.verify("m1", "-verify_ip fd00::1");
        workstation.verify("m2", "-verify_hostname db2.example.com");
        let serial = workstation.run("openssl x509 -in c/root.crt -noout -serial");
        assert_eq!(
            workstation.changes_besides_logs("kelson certs renew c"),
            "c/issued.json c/m1/peer.crt c/m1/server.crt c/m2/peer.crt c/m2/server.crt c/root.crt"
        );
        assert_ne!(workstation.run("openssl x509 -in c/root.crt -noout -serial"), serial);
    }
    let list = workstation.run("kelson certs list c");
    assert!(list.ends_with(" days)   m2, db2.example.com, 127.0.0.1\n"), "{list}");
}

#[test]
fn the_commands_work_on_the_directory_of_release_0_6_0() {
    if !has_openssl() {
        return;
    }
    let workstation = Workstation::after(BY_HAND);
    let list = || workstation.run("kelson certs list c | sed 's/ .*)//; s/  */ /g'");
    let before = list();
    assert!(before.contains("m1/server.crt m1, 10.0.0.1, 127.0.0.1\n"), "{before}");
    assert_eq!(
        workstation.changes_besides_logs("kelson certs renew c"),
        "c/issued.json c/m1/peer.crt c/m1/server.crt c/root.crt"
    );
    assert_eq!(list(), before);
    assert_eq!(workstation.changes("kelson certs client c app"), "c/app.crt c/app.key c/issued.json");
    workstation.run("echo ETCD_WITNESS=true >> c/m1/kelson.env; kelson certs member c m2=10.0.0.2");
    workstation.verify("m1", "-verify_ip 10.0.0.1");
    workstation.verify("m2", "-verify_ip 10.0.0.2");
    let printed = workstation.run(
        "cd c; cmp data.keys m2/data.keys; . ./cluster.env; . m2/kelson.env; echo $MEMBERS $ETCDCTL_ENDPOINTS
        echo $ETCD_NAME $ETCD_INITIAL_CLUSTER_TOKEN $ETCD_INITIAL_CLUSTER_STATE $ETCD_INITIAL_CLUSTER $ETCD_WITNESS",
    );
    assert_eq!(
        printed,
        "m1=10.0.0.1 m2=10.0.0.2 https://10.0.0.1:2379,https://10.0.0.2:2379\n\
         m2 production existing m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380\n"
    );
}

#[test]
fn a_certificate_of_another_cluster_is_not_renewed() {
    let workstation = Workstation::after("kelson init c m1=a; kelson init d m1=a; cp d/root.crt c/other.crt");
    assert_eq!(
        workstation.changes_besides_logs("kelson certs renew c"),
        "c/issued.json c/m1/peer.crt c/m1/server.crt c/root.crt"
    );
}

#[test]
fn a_revocation_covers_every_certificate_of_one_client_and_outlasts_a_renewal() {
    if !has_openssl() {
        return;
    }
    let workstation = Workstation::after(
        "kelson init c m1=10.0.0.1; kelson certs client c app; kelson certs client c other
        cp c/app.crt deleted.crt; rm c/app.crt c/app.key; kelson certs client c app
        cp c/app.crt renewed.crt; kelson certs renew c; cp c/app.crt last.crt; cp c/root.crt former-root.crt",
    );
    let revoked = || {
        workstation.run(
            "openssl crl -inform DER -in c/m1/client-ca.crl -out list.pem
            for FILE in *.crt c/*.crt; do
              if openssl verify -x509_strict -CAfile c/client-ca.crt -crl_check -CRLfile list.pem $FILE 2>&1 | grep -q revoked; then
                printf '%s ' $FILE
              fi
            done",
        )
    };
    let printed = workstation.run("kelson certs revoke c app 2>&1");
    assert!(printed.starts_with("Certificates of app on the revocation list: 3."), "{printed}");
    assert_eq!(revoked(), "deleted.crt last.crt renewed.crt ");
    assert_eq!(workstation.changes("kelson certs revoke c app"), "");
    workstation.run("test ! -e c/app.key; test -e c/.revoked/app.1/app.key");
    workstation.run("cp last.crt c/copy.crt; kelson certs renew c; cmp last.crt c/copy.crt; rm c/copy.crt");

    // The name is free for a new key, `root` gets its successor at once, and a further member gets the list.
    workstation
        .run("kelson certs client c app; kelson certs revoke c root; kelson certs member c m2=10.0.0.2");
    assert_eq!(revoked(), "deleted.crt former-root.crt last.crt renewed.crt ");
    workstation.verify("m2", "-verify_ip 10.0.0.2");
    workstation.run("cmp c/client-ca.crl c/m2/client-ca.crl; grep -x ETCD_CLIENT_CRL_FILE=/etc/kelson/client-ca.crl c/m2/kelson.env");
    assert_ne!(workstation.run("cat c/root.key"), workstation.run("cat c/.revoked/root.1/root.key"));
    let date = |command: &str| workstation.run(&format!("openssl {command} -noout | cut -d = -f 2"));
    assert_eq!(date("crl -in list.pem -nextupdate"), date("x509 -in c/client-ca.crt -enddate"));
}

#[test]
fn a_revocation_admits_that_an_older_directory_may_have_issued_more() {
    if !has_openssl() {
        return;
    }
    let workstation = Workstation::after(BY_HAND);
    let printed =
        workstation.run("kelson certs client c app; kelson certs renew c; kelson certs revoke c app 2>&1");
    assert!(printed.contains("is NOT revoked") && printed.contains("rotate-ca"), "{printed}");
}

#[test]
fn a_command_that_fails_changes_nothing() {
    let workstation = Workstation::after(
        "kelson init c m1=10.0.0.1 m2=10.0.0.2 --archive-url s3://b/p
        cp -R c damaged; echo junk > damaged/m2/server.crt; cp -R c swapped; cp c/peer-ca.key swapped/client-ca.key
        cp -R c own-list; echo ETCD_CLIENT_CRL_FILE=/etc/ours.crl >> own-list/m2/kelson.env
        cp -R c own-copy; echo ETCDCTL_CERT=$PWD/c/root.crt >> own-copy/cluster.env",
    );
    let before = workstation.files();
    for (script, words) in [
        ("kelson init c m1=10.0.0.1", "is not empty"),
        ("kelson init c --archive-url other", "invalid --archive-url"),
        ("kelson init m1=10.0.0.1 m2=10.0.0.2", "the directory comes first"),
        ("kelson init new", "NAME=ADDRESS"),
        ("kelson init new m1=a M1=b", "two members have the name"),
        ("kelson init new m1=a m2=A", "both have the address"),
        ("kelson init new m1=10.0.0.1 m2=fd00::2", "mix IPv4 and IPv6"),
        ("kelson init new ../m1=a", "invalid name"),
        ("kelson init new 'm1=$(id)'", "invalid address"),
        (
            "AWS_REGION='a\nb' kelson init new m1=a --archive-url s3://b/c",
            "a control character",
        ),
        ("kelson init new m1=a --archive-url ''", "invalid --archive-url"),
        ("ulimit -f 0; kelson init new/below m1=a", "cannot write"),
        ("ulimit -f 0; kelson certs renew c", "cannot write"),
        ("kelson certs renew damaged", "holds no certificate"),
        ("kelson certs renew swapped", "is not the key of"),
        ("kelson certs renew .", "has no client-ca.crt"),
        ("kelson certs client c root", "root.crt exists"),
        ("kelson certs client c archive", "invalid name"),
        ("kelson certs client c client-ca", "invalid name"),
        (
            "export AZURE_STORAGE_ACCOUNT_NAME=a AZURE_STORAGE_ACCOUNT_KEY=b2xk AZURE_STORAGE_SAS_TOKEN=sig=new
            kelson init c --archive-url az://container/path",
            "has both",
        ),
        (
            "export AZURE_STORAGE_ACCOUNT_NAME=a AZURE_STORAGE_SAS_TOKEN='https://a.example.com/c?sv=1&sig=new'
            kelson init c --archive-url az://container/path",
            "must be the query of a signed URL",
        ),
        ("kelson certs revoke c nobody", "has no record of a certificate"),
        ("kelson certs revoke c m1", "has no record of a certificate"),
        ("kelson certs revoke c client-ca", "invalid name"),
        ("ulimit -f 0; kelson certs revoke c root", "cannot write"),
        ("kelson certs revoke own-list root", "does not maintain"),
        ("kelson certs revoke own-copy root", "the 'kelson cluster' commands use"),
        ("kelson certs member c m1=10.0.0.9", "m1 exists"),
        ("kelson certs member c m3=10.0.0.2", "both have the address"),
        ("kelson certs member swapped m3=10.0.0.3", "is not the key of"),
    ] {
        let error = workstation.attempt(script).expect_err(script);
        assert!(error.contains(words), "{script}: {error}");
        assert!(workstation.files() == before, "{script}");
    }
}

#[test]
fn a_wrong_url_or_secret_of_the_archive_is_corrected_by_a_second_run() {
    let workstation = Workstation::after(
        "AWS_ENDPOINT_URL=https://wrong AWS_SECRET_ACCESS_KEY='a wrong' kelson init c m1=a m2=b --archive-url s3://wrong
        echo AWS_ACCESS_KEY_ID=own >> c/m2/kelson.env; mv c/archive.key .",
    );
    let recipients = workstation.run("grep RECIPIENT c/*/kelson.env");
    assert_eq!(
        workstation.changes("AWS_SECRET_ACCESS_KEY=right kelson init c --archive-url s3://right"),
        "c/cluster.env c/m1/kelson.env c/m1/trust.log c/m2/kelson.env c/m2/trust.log"
    );
    assert!(!workstation.run("cat c/cluster.env c/*/kelson.env").contains("wrong"));
    workstation.run("AWS_REGION=north kelson init c --archive-url s3://right");
    assert_eq!(workstation.run("grep RECIPIENT c/*/kelson.env"), recipients);
    assert_eq!(
        workstation
            .run(". c/m2/kelson.env; echo $ETCD_ARCHIVE_URL $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY"),
        "s3://right own right\n"
    );
}

#[test]
fn an_archive_is_added_with_the_existing_key_and_its_text_stays_text() {
    let workstation =
        Workstation::after("kelson init d m1=a --archive-url s3://b; kelson init c m1=a; cp d/archive.key c");
    let changed = workstation.changes(
        "export AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY='\"$(touch ran)\" #'; kelson init c --archive-url 's3://b/`touch ran`; a'",
    );
    assert_eq!(changed, "c/cluster.env c/m1/kelson.env c/m1/trust.log");
    for (file, name) in [("cluster.env", "ARCHIVE"), ("m1/kelson.env", "ETCD_ARCHIVE_URL")] {
        let printed = workstation.run(&format!("cd c; . ./{file}; echo \"${name} $AWS_SECRET_ACCESS_KEY\""));
        assert_eq!(printed, "s3://b/`touch ran`; a \"$(touch ran)\" #\n");
    }
    assert!(!workstation.0.path().join("c/ran").exists());
    assert_eq!(
        workstation.run("grep RECIPIENT c/m1/kelson.env"),
        workstation.run("grep RECIPIENT d/m1/kelson.env")
    );
}

#[test]
fn further_names_reach_the_server_certificates_and_stay() {
    let workstation = Workstation::after(
        "kelson init c m1=a m2=b --ssh-user ubuntu --tls-san lb.example.com --tls-san m2=192.0.2.2
        kelson certs renew c --tls-san m1=one.example.com; kelson certs member c m3=c; kelson certs renew c",
    );
    assert_eq!(
        workstation.run(
            "kelson certs list c | sed -n 's/.*server.crt.*)  *//p'; cd c; . ./cluster.env; echo $SSH_USER"
        ),
        "m1, a, 127.0.0.1, lb.example.com, one.example.com\n\
         m2, b, 127.0.0.1, lb.example.com, 192.0.2.2\n\
         m3, c, 127.0.0.1, lb.example.com\n\
         ubuntu\n"
    );
}

/// `ssh` is a script that only leaves a file, so any contact shows as a change.
#[test]
fn a_mistake_in_the_directory_is_named_before_any_machine_is_contacted() {
    let workstation = Workstation::after(
        "kelson init c m1=a m2=b; mkdir bin; printf '#!/bin/sh\\ntouch contacted\\n' > bin/ssh; chmod +x bin/ssh",
    );
    for (mistake, words) in [
        ("echo ETCD_QUOTA_BACKEND_BYTES=8gigs >> m2/kelson.env", "m2/kelson.env: invalid value"),
        ("echo ETCD_LOG_LEVL=warn >> m2/kelson.env", "did you mean ETCD_LOG_LEVEL?"),
        ("echo 'ETCD_LOG_LEVEL=warn # quiet' >> m2/kelson.env", "ends with a comment"),
        ("printf '\\302\\240ETCD_LOG_LEVEL=warn\\n' >> m2/kelson.env", "no-break space"),
        ("echo ETCD_FORCE_NEW_CLUSTER=true >> m2/kelson.env", "remove ETCD_FORCE_NEW_CLUSTER"),
        ("echo 'ETCD_DATA_DIR=/srv/$(id)' >> m2/kelson.env", "must be an absolute path"),
        ("cp m1/kelson.env m2", "ETCD_NAME must be m2"),
        ("echo junk >> m2/data.keys", "m2/data.keys: line 2"),
        ("cp peer-ca.key m2/backup.pem", "must never be deployed to a host"),
        ("echo SSH_USER=-oProxyCommand=id >> cluster.env", "invalid SSH_USER"),
        ("echo \"MEMBERS='m1=a;id m2=b'\" >> cluster.env", "not a valid SSH address"),
        ("rm -r m2", "lists m2"),
    ] {
        workstation.run(&format!("rm -rf d; cp -R c d; cd d; {mistake}"));
        let before = workstation.files();
        let error = workstation.attempt("PATH=$PWD/bin:$PATH; kelson cluster apply d --yes");
        let error = error.expect_err(mistake);
        assert!(error.contains(words), "{mistake}: {error}");
        assert!(workstation.files() == before, "{mistake}");
    }
}

#[test]
fn an_upgrade_and_a_recovery_that_cannot_work_contact_no_machine() {
    let workstation = Workstation::after(
        "kelson init c m1=192.0.2.1; mkdir bin; printf '#!/bin/sh\\ntouch contacted\\n' > bin/ssh; chmod +x bin/ssh
         cp -R c open; sed '/LISTEN_PEER_URLS/s/https/http/' c/m1/kelson.env > open/m1/kelson.env",
    );
    let before = workstation.files();
    for (command, words) in [
        ("upgrade open", "--peer-client-cert-auth has no effect without TLS"),
        ("recover c --new-revision 5000 --keep-revision", "exclude each other"),
        ("recover c --new-revision 0", "must be from 2 to"),
        ("recover c --new-revision 9007199254740993", "must be from 2 to"),
    ] {
        let error = workstation.attempt(&format!("PATH=$PWD/bin:$PATH; kelson cluster {command} --yes"));
        let error = error.expect_err(command);
        assert!(error.contains(words), "{command}: {error}");
        assert!(workstation.files() == before, "{command}");
    }
}

#[test]
fn a_login_that_only_prints_a_banner_starts_no_cluster() {
    let workstation = Workstation::after(
        "kelson init c m1=a; mkdir bin; printf '#!/bin/sh\\necho Please log in as ubuntu\\n' > bin/ssh; chmod +x bin/ssh",
    );
    let before = workstation.files();
    let error = workstation.attempt("PATH=$PWD/bin:$PATH; kelson cluster apply c --yes");
    assert!(error.unwrap_err().contains("m1 is unreachable over SSH: the SSH login did not run the command"));
    assert!(workstation.files() == before);
}

const ONE_MEMBER: &str = "kelson init c m1=127.0.0.1";

#[test]
fn files_with_crlf_are_read_and_edited_like_those_with_lf() {
    let workstation = Workstation::after(ONE_MEMBER);
    workstation
        .run("echo SSH_USER=ubuntu >> c/cluster.env; kelson init c --archive-url file:///a; cp -R c lf");
    let to_crlf = r#"for FILE in c/cluster.env c/*/kelson.env; do
        awk '{ sub(/\r$/, ""); printf "%s\r\n", $0 }' $FILE > converted; mv converted $FILE; done"#;
    for edit in ["certs member $DIR m2=127.0.0.2", "init $DIR --archive-url file:///b"] {
        workstation.run(&format!("{to_crlf}; for DIR in c lf; do kelson {edit}; done"));
        assert_eq!(
            workstation.run("cat c/cluster.env c/*/kelson.env"),
            workstation.run("cat lf/cluster.env lf/*/kelson.env")
        );
    }
}

/// Permissions do not stop root. So each case uses a link to itself, a directory, or a file that is too
/// large.
#[test]
#[cfg(target_os = "linux")]
fn a_file_that_cannot_be_read_is_not_taken_for_absent() {
    let (issue, revoke) = ("kelson certs client c app", "kelson certs revoke c root");
    let mut unreported = Vec::new();
    for (fault, path, command) in [
        ("ln -s .rotations", "c/.rotations", issue),
        ("mkdir -p c/.rotations; ln -s 1", "c/.rotations/1", issue),
        ("truncate -s 17M", "c/root.crt", issue),
        ("truncate -s 17M", "c/m1/server.crt", "kelson certs member c m2=127.0.0.2"),
        ("echo ETCDCTL_CERT=own >> c/cluster.env; mkdir", "c/own", revoke),
    ] {
        let workstation = Workstation::after(&format!("{ONE_MEMBER}; {fault} {path}"));
        if !workstation.attempt(command).is_err_and(|error| error.contains(path)) {
            unreported.push(path);
        }
    }
    assert_eq!(unreported, [""; 0]);
}

#[test]
fn init_says_that_the_members_need_not_share_the_directory_of_an_archive() {
    let output = Workstation::after("").run("kelson init c m1=10.0.0.1 --archive-url file:///a");
    assert!(output.contains("each can keep a complete archive in its own"), "{output}");
}

#[test]
fn init_says_how_much_history_the_cluster_keeps() {
    let workstation = Workstation::after("");
    let output = workstation.run("kelson init c m1=10.0.0.1");
    let setting = workstation.run("grep RETENTION c/m1/kelson.env");
    assert_eq!(setting, "ETCD_AUTO_COMPACTION_RETENTION=1h\n");
    let help = workstation.run("kelson help init");
    for text in [&output, &help, include_str!("../../../docs/production.md")] {
        assert!(text.contains("one hour of key history"), "{text}");
    }
}
