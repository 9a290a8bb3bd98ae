//! Upgrades the Debian package and the Helm chart from each of the last two releases, and compares the
//! settings before and after.
//!
//! The releases' files come from git, and no server is built or run. `KELSON_UPGRADE_TO=VERSION` upgrades to
//! that release instead of the working tree. The tests in `e2e/packages/` run the package under systemd.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kelson_shared::config::Config;
use tempfile::TempDir;

use super::binary::{Binary, CRATE_NOTICES};
use super::deb;
use crate::release;

/// dpkg on the directory `root`, with nobody at the terminal and without the answers of this machine's
/// configuration.
const DPKG: &str = "PATH=$PWD/stubs:$PATH:/usr/sbin:/sbin dpkg --root=$PWD/root --log=log \
                    --force-not-root,script-chrootless,depends --refuse-confold,confnew,confdef";

pub(super) fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs `script` in `directory`, and returns its output.
pub(super) fn shell(directory: &Path, script: &str) -> String {
    let mut shell = Command::new("sh");
    let output =
        shell.args(["-ec", script]).current_dir(directory).env("WORKSPACE", workspace()).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the version of each of the last two releases, and a directory with its sources in `old` and those
/// of the target in `new`.
fn upgrades() -> Vec<(String, TempDir)> {
    let extract = |name: &str, version: &str| {
        let (commit, paths) =
            (release::commit_of(&workspace(), version).unwrap(), "deploy docs LICENSE CHANGELOG.md");
        // The notices of the crates are generated, and the releases before 0.11.0 lack the file for
        // needrestart.
        format!(
            "mkdir {name}; git -C \"$WORKSPACE\" archive {commit} {paths} | tar -x -C {name}; touch {name}/{CRATE_NOTICES} {name}/deploy/debian/needrestart.conf"
        )
    };
    let target = match std::env::var("KELSON_UPGRADE_TO") {
        Ok(version) => extract("new", &version),
        Err(_) => "ln -s \"$WORKSPACE\" new".to_owned(),
    };
    let prepare = |(version, _): &(String, String)| {
        let scratch = tempfile::tempdir().unwrap();
        shell(scratch.path(), &format!("{}; {target}", extract("old", version)));
        (version.clone(), scratch)
    };
    release::all(&workspace()).unwrap()[..2].iter().map(prepare).collect()
}

/// Builds `NAME.deb` in `scratch` from the sources in `NAME`, with a small program in place of the server.
fn package(scratch: &Path, name: &str, version: &str) {
    let (sources, binary) = (scratch.join(name), Binary::stand_in(version).unwrap());
    fs::write(scratch.join(format!("{name}.deb")), deb::build(&sources, &binary).unwrap()).unwrap();
}

/// Creates an empty system in `root`. The service's user appears to exist, so that no script adds it to this
/// machine.
fn new_system(scratch: &Path) {
    shell(
        scratch,
        "rm -rf root; mkdir -p stubs root/var/lib/dpkg root/var/lib/kelson root/etc/kelson
         touch root/var/lib/dpkg/status root/var/lib/kelson/data; ln -sf /bin/true stubs/getent",
    );
}

/// Returns the names and the contents of the files in `/etc/kelson`.
fn configuration(scratch: &Path) -> String {
    shell(scratch, "grep -rn '' root/etc/kelson | sort")
}

/// Returns the settings that a member gets from the installed unit, its variables and its configuration file.
fn effective_settings(scratch: &Path) -> Config {
    let variables = shell(
        scratch,
        "sed -n s/^Environment=//p root/lib/systemd/system/kelson.service
         sed \"/^#/d; s,=/etc/,=$PWD/root/etc/,\" root/etc/kelson/kelson.env",
    );
    let pairs = variables.lines().filter_map(|line| line.split_once('='));
    let environment = Vec::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    Config::load(&[], &environment, || None).unwrap().0
}

#[test]
#[ignore = "needs dpkg and the git history"]
fn the_package_hides_the_variables_from_other_users() {
    let scratch = tempfile::tempdir().unwrap();
    new_system(scratch.path());
    let modes = shell(
        scratch.path(),
        r#"mkdir -p root/usr/share/kelson; cp "$WORKSPACE"/deploy/systemd/kelson.* root/usr/share/kelson
           configure() {
             PATH=$PWD/stubs:$PATH DPKG_ROOT=$PWD/root sh "$WORKSPACE/deploy/debian/postinst" configure "$1"
             stat -c %a root/etc/kelson/kelson.env root/etc/kelson/kelson.yaml | xargs
           }
           configure ''; chmod 644 root/etc/kelson/kelson.env; configure 0.11.0; configure 0.10.0"#,
    );
    // A mode that the operator has chosen since the upgrade stays.
    assert_eq!(modes.trim(), "600 644\n644 644\n640 644");
}

#[test]
#[ignore = "needs dpkg and the git history"]
fn the_package_keeps_its_settings_through_an_upgrade_and_a_rollback() {
    for (version, scratch) in upgrades() {
        let scratch = scratch.path();
        package(scratch, "old", &version);
        package(scratch, "new", "999");
        for edit in [
            "echo 'name: edited' >> kelson.yaml; echo ETCD_QUOTA_BACKEND_BYTES=123456789 >> kelson.env",
            "rm kelson.yaml; echo ETCD_NAME=edited > kelson.env",
            ": unedited",
        ] {
            new_system(scratch);
            shell(scratch, &format!("{DPKG} --install old.deb; cd root/etc/kelson; {edit}"));
            let settings = || format!("{:?}", effective_settings(scratch));
            let before = (settings(), configuration(scratch));
            for step in ["--install new.deb", "--install new.deb", "--force-confold --install old.deb"] {
                shell(scratch, &format!("{DPKG} {step}; rm -f root/etc/kelson/*.dpkg-dist"));
                assert_eq!(settings(), before.0, "{version}, {edit}, {step}");
                // An older package can put back a file that was deleted.
                assert!(step.ends_with("old.deb") || configuration(scratch) == before.1, "{version}, {edit}");
            }
        }
    }
}

#[test]
#[ignore = "needs helm and the git history"]
fn the_chart_keeps_its_settings_through_an_upgrade_that_reuses_the_values() {
    for (version, scratch) in upgrades() {
        // --reuse-values replaces the chart's defaults by those of the installed release.
        shell(scratch.path(), "cp -R new/deploy/helm reused; cp old/deploy/helm/values.yaml reused");
        for edit in [
            "--set-string autoCompactionRetention=0",
            "--set replicaCount=5,rejoinDelay=9m,archive.url=file:///archive,auth.enabled=true,auth.existingSecret=root",
            "--set 'extraArgs={--quota-backend-bytes=123456789}'",
        ] {
            let render = |chart| {
                format!(
                    "helm template kelson {chart} --kube-version 1.34.0 --show-only templates/statefulset.yaml --set image.tag=same {edit}"
                )
            };
            let (before, after) = (render("old/deploy/helm"), render("reused --is-upgrade"));
            shell(
                scratch.path(),
                &format!("{before} > {version}; {after} > upgraded; diff -I '^ *#' {version} upgraded >&2"),
            );
        }
    }
}

/// Returns the default of each flag in the reference below `sources`. A test of the server keeps that page
/// equal to the code.
fn flag_defaults(sources: &Path) -> BTreeMap<String, String> {
    let row = |line: &str| {
        let (flag, rest) = line.strip_prefix("| `--")?.split_once("` |")?;
        Some((format!("`--{flag}`"), rest.split_once('|')?.0.trim().to_owned()))
    };
    fs::read_to_string(sources.join("docs/flags.md")).unwrap().lines().filter_map(row).collect()
}

#[test]
#[ignore = "needs the git history"]
fn the_upgrade_steps_name_each_flag_whose_default_has_changed() {
    let changelog = fs::read_to_string(workspace().join("CHANGELOG.md")).unwrap();
    for (version, scratch) in upgrades() {
        let (later_releases, _) = changelog.split_once(&format!("\n## {version} (")).unwrap();
        let steps: String =
            later_releases.split("\n### ").filter(|section| section.starts_with("Upgrade steps")).collect();
        let [old, new] = ["old", "new"].map(|name| flag_defaults(&scratch.path().join(name)));
        assert!(old.len() > 100);
        let page = fs::read_to_string(scratch.path().join("new/docs/flags.md")).unwrap();
        for (flag, default) in old {
            // The page names a flag that has no effect, or is refused, without its default.
            let is_unchanged = new.get(&flag).map_or_else(|| page.contains(&flag), |new| *new == default);
            assert!(is_unchanged || steps.contains(&flag), "{flag} was {default} in {version}");
        }
    }
}
