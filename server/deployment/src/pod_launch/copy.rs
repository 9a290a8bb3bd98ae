//! Copies the settings directory of a static pod to a member that joins: builds the [`Offer`] on one node,
//! and installs it on the other. The member's `server/inheritance/` decides who gets what.
//!
//! The joiner's `kelson.env` is written last, so a crash leaves a directory without that file, and the next
//! start copies again. Nothing is written outside the directory, and nothing in it is deleted: the files that
//! a copy replaces move to `.replaced.N`, because they may have the keys of older data.
//!
//! The copy has no `ETCD_INITIAL_CLUSTER`, so the manifest's list applies until `kelson cluster pull`
//! completes the file. If the copy replaces the member's own, outdated file, that file's list and role stay.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use kelson_shared::config::inheritance::{self, FILE_BYTES_MAX, Offer};

use crate::durable::{self, sync};
use crate::setup::directory::MEMBER_SETTINGS;
use crate::setup::env_file::{self, Variables};
use crate::setup::environment::CLUSTER_STATE;
use crate::setup::settings::{Files, Sources, Unit};
use crate::setup::static_pod::{self, IDENTITY};
use crate::setup::trust_log::{self, Change, Log};

/// Most files of a copy. A directory of `kelson cluster` has about ten.
const FILES_MAX: usize = 256;

/// Most components of a file's path.
const DEPTH_MAX: usize = 8;

/// The record of deployments, which describes all members. The other hidden files belong to one node.
const DEPLOYMENTS: &str = ".deployments";

/// Exists while `kelson cluster` may still roll the settings back; see `cluster/remote/machine.sh`.
const FORMER: &str = ".former";

/// Holds a copy until all of its files are on the disk.
const STAGING: &str = ".copy";

/// Returns the variables in `directory` if they are meant for the member of `manifest`, and otherwise none.
pub(super) fn own_variables(directory: &Path, manifest: &Unit) -> anyhow::Result<Variables> {
    let variables = super::read_variables(directory)?;
    Ok(variables.filter(|variables| !static_pod::is_anothers(variables, manifest)).unwrap_or_default())
}

/// Returns the settings in `directory`, whose own `variables` are not empty. `is_running` says whether the
/// member was started with those.
pub(super) fn offer(
    directory: &Path,
    variables: &Variables,
    is_running: bool,
    with_secrets: bool,
) -> anyhow::Result<Offer> {
    let mut offer = Offer {
        variables: static_pod::inherited(variables),
        is_settled: is_running && !directory.join(FORMER).exists(),
        changes: read_log(directory).len() as u64,
        ..Offer::default()
    };
    if with_secrets {
        collect(&directory.canonicalize()?, "", &mut offer.files)?;
    } else {
        offer.restrict_to_public();
    }
    Ok(offer)
}

/// Adds the files below `prefix` in `root`. As in `kelson cluster pull`, a link counts only if it leads to a
/// file within `root`, because any other may be a key that is meant for this node alone.
fn collect(root: &Path, prefix: &str, files: &mut Vec<inheritance::File>) -> anyhow::Result<()> {
    for entry in fs::read_dir(root.join(prefix))? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(path) = name.to_str().map(|name| format!("{prefix}{name}")).filter(|path| is_copied(path))
        else {
            continue;
        };
        if entry.file_type()?.is_dir() {
            collect(root, &format!("{path}/"), files)?;
        } else if let Ok(target) = entry.path().canonicalize()
            && target.starts_with(root)
            && target.is_file()
        {
            let file = File::open(&target).with_context(|| format!("cannot read {path}"))?;
            let is_executable = file.metadata()?.permissions().mode() & 0o100 != 0;
            let mut contents = Vec::new();
            file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut contents)?;
            files.push(inheritance::File { path, contents, is_executable });
            check_size(files)?;
        }
    }
    Ok(())
}

/// Whether a copy may have a file at `path`. That rules out absolute paths and `..`.
fn is_copied(path: &str) -> bool {
    let is_plain =
        |name: &str| !name.is_empty() && !name.starts_with('.') && !name.contains(char::is_control);
    let names: Vec<_> = path.split('/').collect();
    path == DEPLOYMENTS
        || (names[0] != MEMBER_SETTINGS && names.len() <= DEPTH_MAX && names.into_iter().all(is_plain))
}

fn check_size(files: &[inheritance::File]) -> anyhow::Result<()> {
    let bytes: usize = files.iter().map(|file| file.contents.len()).sum();
    ensure!(
        files.len() <= FILES_MAX && bytes <= FILE_BYTES_MAX,
        "its settings directory has more than {FILES_MAX} files or {} MiB. Move out those that it does not need",
        FILE_BYTES_MAX >> 20
    );
    Ok(())
}

fn read_log(directory: &Path) -> Log {
    Log::parse(&fs::read(directory.join(trust_log::FILE)).unwrap_or_default())
}

/// Whether `directory`, with its own `variables`, has missed a change that `offer` has logged. That is so if
/// it is left from an earlier membership of the node. `kelson cluster` deploys no such settings, and a
/// difference without a line in the log may be intended.
pub(super) fn is_outdated(directory: &Path, variables: &Variables, offer: &Offer) -> bool {
    let offered =
        |path: &str| offer.files.iter().find(|file| file.path == path).map(|file| &file.contents[..]);
    let missed = read_log(directory).missed(&Log::parse(offered(trust_log::FILE).unwrap_or_default()));
    let inherited = static_pod::inherited(variables);
    missed.changes().any(|change| match change {
        Change::Set { variable } => inherited.get(variable) != offer.variables.get(variable),
        Change::Replaced { file } if is_copied(file) => {
            offered(file).is_some_and(|new| !fs::read(directory.join(file)).is_ok_and(|own| own == new))
        }
        _ => false,
    })
}

/// Writes `offer` into `directory` for the member of `manifest`.
pub(super) fn install(directory: &Path, manifest: &Unit, offer: &Offer) -> anyhow::Result<()> {
    check_size(&offer.files)?;
    if let Some(file) = offer.files.iter().find(|file| !is_copied(&file.path)) {
        bail!("it has sent a file with the invalid name {:?}", file.path);
    }
    let settings = settings_file(manifest, own_variables(directory, manifest)?, offer)?;
    write(directory, &settings, &offer.files).map_err(|error| {
        anyhow::anyhow!(
            "cannot write to {}: {error}. Make it writable for the pod, or copy that directory from another node, \
             and delete ETCD_NAME and ETCD_INITIAL_CLUSTER from its {MEMBER_SETTINGS}",
            directory.display()
        )
    })
}

/// Returns the joiner's `kelson.env`, which has had `variables` so far. It fails for one with which the
/// member would not start.
fn settings_file(manifest: &Unit, mut variables: Variables, offer: &Offer) -> anyhow::Result<String> {
    // No peer can supply the member's role or its list, and the first node's manifest lists only that node.
    let outdated = static_pod::inherited(&variables);
    variables.retain(|name, _| !outdated.contains_key(name));
    variables.extend(static_pod::inherited(&offer.variables));
    variables.extend(IDENTITY.iter().filter_map(|name| Some(((*name).to_owned(), manifest.setting(name)?))));
    // A node that loses its data must not bootstrap an empty cluster.
    variables.insert(CLUSTER_STATE.to_owned(), "existing".to_owned());
    let lines: Vec<_> =
        variables.iter().map(|(name, value)| (name.as_str(), env_file::quote(value))).collect();
    let text = env_file::with("", &lines);
    ensure!(
        env_file::parse(&text).is_ok_and(|parsed| parsed == variables),
        "it has sent a variable that {MEMBER_SETTINGS} cannot hold"
    );
    let sources = Sources { variables: &variables, files: &Files::new(), unit: manifest };
    sources.load().context("this member would not start with them")?;
    Ok(text)
}

fn write(directory: &Path, settings: &str, files: &[inheritance::File]) -> io::Result<()> {
    let staging = directory.join(STAGING);
    if staging.symlink_metadata().is_ok() {
        fs::remove_dir_all(&staging)?;
    }
    create_private(&staging)?;
    durable::replace(&staging.join(MEMBER_SETTINGS), 0o600, settings.as_bytes())?;
    for file in files {
        let path = staging.join(&file.path);
        create_private(path.parent().unwrap_or(&staging))?;
        durable::replace(&path, if file.is_executable { 0o700 } else { 0o600 }, &file.contents)?;
    }

    let names: BTreeSet<_> = files.iter().filter_map(|file| file.path.split('/').next()).collect();
    // An old log would claim changes that the new settings may lack.
    set_aside(directory, [MEMBER_SETTINGS, trust_log::FILE].into_iter().chain(names.iter().copied()))?;
    for name in names {
        fs::rename(staging.join(name), directory.join(name))?;
    }
    sync(directory)?;
    fs::rename(staging.join(MEMBER_SETTINGS), directory.join(MEMBER_SETTINGS))?;
    fs::remove_dir(&staging)?;
    sync(directory)
}

/// Moves those entries of `directory` that have one of the `names` to a new subdirectory, in that order.
fn set_aside<'a>(directory: &Path, names: impl Iterator<Item = &'a str>) -> io::Result<()> {
    let mut places = (1_u64..).map(|number| directory.join(format!(".replaced.{number}")));
    let place = places.find(|place| place.symlink_metadata().is_err()).expect("the numbers do not end");
    for name in names.filter(|name| directory.join(name).symlink_metadata().is_ok()) {
        create_private(&place)?;
        fs::rename(directory.join(name), place.join(name))?;
        sync(&place)?;
    }
    Ok(())
}

/// Durably creates `directory` and its missing parents, for their owner alone.
fn create_private(directory: &Path) -> io::Result<()> {
    durable::create_directory(directory, 0o700, 0o700)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn manifest() -> Unit {
        Unit::of_static_pod(
            ["--name=cp2", "--data-dir=/var/lib/etcd"].map(str::to_owned).into(),
            Variables::new(),
        )
    }

    fn variables(text: &str) -> Variables {
        env_file::parse(text).unwrap()
    }

    fn offer_of(text: &str, files: &[(&str, &str)]) -> Offer {
        let files = files.iter().map(|(path, contents)| inheritance::File {
            path: (*path).to_owned(),
            contents: contents.as_bytes().to_vec(),
            is_executable: false,
        });
        Offer { variables: variables(text), files: files.collect(), ..Offer::default() }
    }

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn a_copy_has_the_directory_without_what_belongs_to_one_node() {
        let scratch = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| scratch.path().join(name));
        for path in ["bin/key", "data.keys", DEPLOYMENTS, ".restart", ".former/data.keys", "../peer.key"] {
            create_private(&from.join(Path::new(path).parent().unwrap())).unwrap();
            durable::replace(&from.join(path), if path == "bin/key" { 0o755 } else { 0o644 }, b"x").unwrap();
        }
        for (target, link) in [("data.keys", "inside"), ("../peer.key", "outside"), (".", "loop")] {
            symlink(target, from.join(link)).unwrap();
        }
        let own = variables(
            "ETCD_NAME=cp1\nETCD_INITIAL_CLUSTER=cp1=http://a:1\nETCD_FORCE_NEW_CLUSTER=true\nETCD_WITNESS=true\n\
             ETCD_INITIAL_CLUSTER_STATE=new\nTOKEN=\"it's $1\"\n",
        );
        let offer = offer(&from, &own, true, true).unwrap();
        let paths = BTreeSet::from_iter(offer.files.iter().map(|file| file.path.as_str()));
        assert_eq!(Vec::from_iter(paths), [DEPLOYMENTS, "bin/key", "data.keys", "inside"]);
        assert!(!offer.is_settled);

        install(&to, &manifest(), &offer).unwrap();
        let expected = "ETCD_NAME=cp2\nETCD_DATA_DIR=/var/lib/etcd\nETCD_INITIAL_CLUSTER_STATE=existing\nTOKEN=\"it's $1\"";
        assert_eq!(own_variables(&to, &manifest()).unwrap(), variables(expected));
        let modes = ["", "bin", "bin/key", "data.keys", MEMBER_SETTINGS].map(|path| mode(&to.join(path)));
        assert_eq!(modes, [0o700, 0o700, 0o700, 0o600, 0o600]);
    }

    #[test]
    fn an_unusable_offer_writes_nothing() {
        let scratch = tempfile::tempdir().unwrap();
        let paths = ["../out", "a/../../out", "", "a//b", ".restart", "kelson.env", "kelson.env/a", "a\nb"];
        let mut offers = paths.map(|path| offer_of("", &[(path, "")])).to_vec();
        offers.push(offer_of("", &[(scratch.path().join("absolute").to_str().unwrap(), "")]));
        offers.push(offer_of("", &[("a", ""); FILES_MAX + 1]));
        offers.push(offer_of("", &[("a", &"x".repeat(FILE_BYTES_MAX + 1))]));
        offers.push(offer_of("ETCD_QUOTA_BACKEND_BYTES=much", &[]));
        let variables = [("ETCD_MAX_WALS=1\nLD_PRELOAD".to_owned(), "a".to_owned())].into();
        offers.push(Offer { variables, ..Offer::default() });
        for offer in offers {
            install(&scratch.path().join("kelson"), &manifest(), &offer).unwrap_err();
            assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn what_a_crash_or_an_earlier_member_has_left_is_kept_and_never_written_through() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().join("kelson");
        create_private(&directory.join(".copy/half")).unwrap();
        fs::write(directory.join("data.keys"), "old").unwrap();
        fs::write(directory.join("unrelated"), "").unwrap();
        symlink(scratch.path(), directory.join("sub")).unwrap();
        install(&directory, &manifest(), &offer_of("", &[("data.keys", "new"), ("sub/file", "")])).unwrap();
        let keys = ["data.keys", ".replaced.1/data.keys"]
            .map(|path| fs::read_to_string(directory.join(path)).unwrap());
        assert_eq!(keys, ["new", "old"]);
        assert_eq!(
            ["unrelated", "../file", STAGING].map(|path| directory.join(path).exists()),
            [true, false, false]
        );
    }

    #[test]
    fn own_settings_are_outdated_only_by_a_logged_change() {
        let scratch = tempfile::tempdir().unwrap();
        let first = "set ETCD_MAX_WALS #1\n";
        fs::write(scratch.path().join(trust_log::FILE), first).unwrap();
        fs::write(scratch.path().join("credentials"), "old").unwrap();
        for (settings, log, expected) in [
            ("ETCD_MAX_WALS=2", "set ETCD_MAX_WALS #1\nset ETCD_MAX_WALS #2\n", true),
            ("ETCD_MAX_WALS=1", "set ETCD_MAX_WALS #1\nreplaced credentials #2\n", true),
            ("ETCD_MAX_WALS=1", "set ETCD_MAX_WALS #1\nset ETCD_MAX_WALS #2\n", false),
            ("ETCD_MAX_WALS=2", first, false),
            ("ETCD_MAX_WALS=2", "set ETCD_MAX_WALS #0\n", false),
        ] {
            let offer = offer_of(settings, &[(trust_log::FILE, log), ("credentials", "new")]);
            assert_eq!(is_outdated(scratch.path(), &variables("ETCD_MAX_WALS=1"), &offer), expected, "{log}");
        }
    }
}
