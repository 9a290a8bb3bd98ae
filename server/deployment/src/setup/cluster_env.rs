//! [`ClusterEnv`]: what `cluster.env` sets, and changes to its lists of members and endpoints.
//!
//! The file is a shell script that its owner may have edited, so a shell evaluates it.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::anyhow;
use kelson_shared::base::escape::shell_word;

use super::directory::Directory;
use super::env_file;
use super::names::Address;

pub(crate) const FILE: &str = "cluster.env";

/// Evaluates its standard input, and prints the fields of [`ClusterEnv`], each followed by a NUL.
const PRINT: &str = r#"eval "$(cat)" >&2 && printf '%s\0' "${MEMBERS-}" "${ETCDCTL_ENDPOINTS-}" "${SSH_USER:-root}" \
  "${ETCDCTL_CACERT-}" "${ETCDCTL_CERT-}" "${ETCDCTL_KEY-}" "${ETCDCTL_USER-}""#;

/// The variables of `cluster.env` that the commands use.
pub(crate) struct ClusterEnv {
    /// `MEMBERS`: each member's name, and the address at which ssh reaches its machine.
    pub members: Vec<(String, String)>,
    /// `ETCDCTL_ENDPOINTS`.
    pub endpoints: Vec<String>,
    /// `SSH_USER`, or `root`.
    pub ssh_user: String,
    /// `ETCDCTL_CACERT`, which may be relative to the directory.
    pub ca_file: String,
    /// `ETCDCTL_CERT`, which may be relative to the directory.
    pub certificate_file: String,
    /// `ETCDCTL_KEY`, which may be relative to the directory.
    pub key_file: String,
    /// Whether the file sets `ETCDCTL_CACERT`. The default file is optional.
    pub names_ca: bool,
    /// Whether the file sets `ETCDCTL_CERT` or `ETCDCTL_KEY`. The default files are optional.
    pub names_key_pair: bool,
    /// `ETCDCTL_USER`, if the commands log in with a password.
    pub user: Option<String>,
}

impl ClusterEnv {
    /// Evaluates the file, with the changes that are planned for it.
    pub(crate) fn read(directory: &Directory) -> anyhow::Result<Self> {
        let text = read_text(directory)?;
        let evaluation_error = |cause: &str| anyhow!("cannot evaluate {}: {cause}", directory.show(FILE));
        let shell_output =
            evaluate(directory, &text).map_err(|error| evaluation_error(&error.to_string()))?;
        let fields: Vec<_> = shell_output.split('\0').collect();
        let [members, endpoints, ssh_user, ca, certificate, key, user, ""] = fields[..] else {
            return Err(evaluation_error("the shell reports an error; '. ./cluster.env' shows where"));
        };
        let pair = |entry: &str| match entry.split_once('=') {
            Some((name, address)) => Ok((name.to_owned(), address.to_owned())),
            None => Err(evaluation_error(&format!("{entry:?} in MEMBERS is not NAME=ADDRESS"))),
        };
        let or_default =
            |value: &str, default: &str| if value.is_empty() { default } else { value }.to_owned();
        Ok(Self {
            members: members.split_whitespace().map(pair).collect::<Result<_, _>>()?,
            endpoints: endpoints.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect(),
            ssh_user: ssh_user.to_owned(),
            ca_file: or_default(ca, "client-ca.crt"),
            certificate_file: or_default(certificate, "root.crt"),
            key_file: or_default(key, "root.key"),
            names_ca: !ca.is_empty(),
            names_key_pair: !certificate.is_empty() || !key.is_empty(),
            user: (!user.is_empty()).then(|| user.to_owned()),
        })
    }

    /// Returns the name of `ETCDCTL_CERT`, if that file is at the top of the directory.
    pub(crate) fn own_certificate_file(&self, directory: &Directory) -> Option<String> {
        file_at_top(directory, &self.certificate_file)
    }

    /// Plans to write the lists of members and endpoints, in place of the lines that `kelson init` and
    /// `kelson certs` write.
    pub(crate) fn write_lists(&self, directory: &mut Directory) -> anyhow::Result<()> {
        let text = read_text(directory)?;
        let is_list = |line: &str| {
            let names = ["export MEMBERS=", "export ETCDCTL_ENDPOINTS="];
            line.ends_with(['"', '\'']) && names.iter().any(|name| line.starts_with(name))
        };
        let former = Self::read(directory)?;
        let other_lines: String = text
            .lines()
            .filter(|line| !is_list(line))
            .map(|line| self.with_present_addresses(line, &former) + "\n")
            .collect();
        let members: Vec<_> =
            self.members.iter().map(|(name, address)| format!("{name}={address}")).collect();
        let members = quoted_list(&members.join(" "));
        let endpoints = quoted_list(&self.endpoints.join(","));
        let lists = format!("export MEMBERS={members}\nexport ETCDCTL_ENDPOINTS={endpoints}\n");
        directory.replace(FILE, other_lines + &lists);
        Ok(())
    }

    /// Returns `line`. If that is `M1=ADDRESS M2=ADDRESS` and so on, each address follows the member that has
    /// it in `former`, and is dropped with that member.
    fn with_present_addresses(&self, line: &str, former: &Self) -> String {
        let words = line.split(' ').map(|word| {
            let (number, address) = word.strip_prefix('M')?.split_once('=')?;
            Some((number.parse::<u32>().ok()?, address.trim_matches(['[', ']'])))
        });
        let Some(words) = words.collect::<Option<Vec<_>>>() else {
            return line.to_owned();
        };
        let present = words.into_iter().filter_map(|(number, address)| {
            let (name, _) = former.members.iter().find(|(_, own)| own.trim_matches(['[', ']']) == address)?;
            let (_, address) = self.members.iter().find(|(own, _)| own == name)?;
            let address = address.trim_matches(['[', ']']);
            let address = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
            Some(format!("M{number}={}", Address::parse(&address).ok()?))
        });
        present.collect::<Vec<_>>().join(" ")
    }
}

/// Returns the name of the file at `path`, if that is at the top of `directory`. The file need not exist yet.
pub(crate) fn file_at_top(directory: &Directory, path: &str) -> Option<String> {
    let location = directory.path(path);
    let parent = location.parent()?;
    let is_at_top = parent == directory.root()
        || parent
            .canonicalize()
            .is_ok_and(|parent| directory.root().canonicalize().is_ok_and(|root| root == parent));
    is_at_top.then(|| location.file_name()?.to_str().map(str::to_owned))?
}

/// Returns the file's text with LF line ends, and without a byte order mark. A shell would take a CR or that
/// mark as part of a word.
pub(crate) fn read_text(directory: &Directory) -> anyhow::Result<String> {
    let text = directory.read_text(FILE)?;
    Ok(text.trim_start_matches(kelson_shared::base::secret::BOM).replace("\r\n", "\n"))
}

/// Whether the last line of `text` that begins with `export NAME=` gives the variable `name` a value.
pub(super) fn exports(text: &str, name: &str) -> bool {
    let start = format!("export {name}=");
    let value = text.lines().rev().find_map(|line| line.trim().strip_prefix(&start));
    value.is_some_and(|value| !value.trim_matches(['"', '\'']).is_empty())
}

/// Returns `text` without the lines that set one of `names` in the form that Kelson writes. A line of another
/// form stays, because it may set further variables.
pub(super) fn without(text: &str, names: &[&str]) -> String {
    let is_removed = |line: &str| {
        let (name, value) = line.trim_start_matches("export ").split_once('=').unwrap_or_default();
        let words = shlex::split(value).unwrap_or_default();
        names.contains(&name.trim()) && matches!(&words[..], [word] if env_file::quote(word) == value.trim())
    };
    text.lines().filter(|line| !is_removed(line)).flat_map(|line| [line, "\n"]).collect()
}

/// Returns the line of `cluster.env` that names the user as whom ssh logs in.
pub(super) fn ssh_user_line(user: &str) -> String {
    format!("SSH_USER={}\n", shell_word(user))
}

fn evaluate(directory: &Directory, text: &str) -> std::io::Result<String> {
    // The directory that `pull` plans does not exist yet, so the file's paths stay relative to it.
    let exists = directory.root().is_dir();
    let text = match exists {
        true => text.to_owned(),
        false => text.replace("$CLUSTER_DIR/", ""),
    };
    let mut shell = Command::new("sh");
    // The variables of another cluster may be in this process's environment.
    let inherited_variables = std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "HOME");
    shell.env_clear().envs(inherited_variables).args(["-c", PRINT]);
    if exists {
        shell.current_dir(directory.root());
    }
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut shell = shell.spawn()?;
    shell.stdin.take().expect("it is piped").write_all(text.as_bytes())?;
    Ok(String::from_utf8_lossy(&shell.wait_with_output()?.stdout).into_owned())
}

/// Returns `list` as one shell word that ends with a quote, by which [`ClusterEnv::write_lists`] recognizes
/// its own lines. An ordinary list gets double quotes, as from `kelson init`.
fn quoted_list(list: &str) -> String {
    match list.contains(['"', '$', '`', '\\']) {
        true => shell_word(list) + "''",
        false => format!("\"{list}\""),
    }
}
