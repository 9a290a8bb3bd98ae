//! [`Manifest`]: the file from which the kubelet runs a static pod.
//!
//! A manifest is read with a YAML parser, but edited line by line, so that a round trip leaves the file
//! exactly as kubeadm wrote it. [`Manifest::is_editable`] checks that both views agree.

use std::fs;
use std::path::{Path, PathBuf};

use kelson_shared::config::flags;
use kelson_shared::config::flags::yaml;
use serde_json::Value;

use crate::host_migration::invocation::ServerInvocation;
use crate::host_migration::paths;

/// The directory in which the kubelet looks for static pods.
pub(super) const DIRECTORY: &str = "/etc/kubernetes/manifests";

/// The text of a manifest, and the pod that it describes.
pub(super) struct Manifest {
    pub text: String,
    /// `Null` if the text is not valid YAML.
    pod: Value,
}

/// The namespace and the name in a manifest. The kubelet appends `-NODE` to the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PodName {
    pub namespace: String,
    pub name: String,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the name of the flag in `word`, if `word` begins with two dashes.
fn flag_name(word: &str) -> Option<&str> {
    word.strip_prefix("--")?.split('=').next()
}

/// Returns the name of the flag in `line`, if the line is a list item with a flag.
fn flag_in(line: &str) -> Option<&str> {
    flag_name(line.trim().strip_prefix("- ")?.trim().trim_matches(['"', '\'']))
}

fn is_image_line(line: &str) -> bool {
    line.trim().trim_start_matches("- ").starts_with("image:")
}

/// Replaces each `$(NAME)` in `text` by the value in `variables`, as the kubelet does.
pub(super) fn expand(text: &str, variables: &[(String, String)]) -> String {
    let replace = |text: String, (name, value): &(String, String)| text.replace(&format!("$({name})"), value);
    variables.iter().fold(text.to_owned(), replace)
}

impl Manifest {
    pub(super) fn new(text: String) -> Self {
        let pod = yaml::to_json(text.as_bytes()).unwrap_or_default();
        Self { text, pod }
    }

    pub(super) fn read(path: impl AsRef<Path>) -> Option<Self> {
        fs::read_to_string(path).ok().map(Self::new)
    }

    /// Returns all manifests that the kubelet reads, with their paths. It ignores only hidden files.
    pub(super) fn all_installed() -> Vec<(PathBuf, Self)> {
        let files = paths::entries(Path::new(DIRECTORY)).into_iter();
        files
            .filter(|path| !paths::name_of(path).starts_with('.') && path.is_file())
            .filter_map(|path| Self::read(&path).map(|manifest| (path, manifest)))
            .collect()
    }

    pub(super) fn pod_name(&self) -> PodName {
        let field =
            |name: &str, default: &str| self.pod["metadata"][name].as_str().unwrap_or(default).to_owned();
        PodName { namespace: field("namespace", "default"), name: field("name", "") }
    }

    fn container(&self) -> &Value {
        &self.pod["spec"]["containers"][0]
    }

    pub(super) fn image(&self) -> &str {
        self.container()["image"].as_str().unwrap_or_default()
    }

    /// Returns the address and the port that kubeadm has recorded in the manifest of kube-apiserver.
    pub(super) fn advertised_endpoint(&self) -> Option<&str> {
        self.pod["metadata"]["annotations"]["kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint"]
            .as_str()
    }

    /// Whether the kubelet contacts the registry at each start, even if the node has the image.
    pub(super) fn always_pulls(&self) -> bool {
        self.container()["imagePullPolicy"] == "Always"
    }

    /// Returns the container's flags and variables. A variable with `valueFrom` is left out, because only the
    /// kubelet knows its value.
    pub(super) fn settings(&self) -> ServerInvocation {
        let mut variables = Vec::new();
        for variable in items(&self.container()["env"]) {
            if let Some((name, value)) = variable["name"].as_str().zip(variable["value"].as_str()) {
                variables.push((name.to_owned(), expand(value, &variables)));
            }
        }
        let words = ["command", "args"].into_iter().flat_map(|field| items(&self.container()[field]));
        let flags = words.filter_map(Value::as_str).skip_while(|word| !word.starts_with('-'));
        ServerInvocation {
            flags: flags.map(|word| expand(word, &variables)).collect(),
            variables,
            directory: "/".into(),
        }
    }

    /// Returns the host's path of the container's `path`, or `None` if no `hostPath` volume contains it.
    pub(super) fn host_path(&self, path: &Path) -> Option<PathBuf> {
        let mounts = items(&self.container()["volumeMounts"]);
        let (mount, rest) = mounts
            .filter_map(|mount| Some((mount, path.strip_prefix(mount["mountPath"].as_str()?).ok()?)))
            .min_by_key(|(_, rest)| rest.components().count())?;
        let volume = items(&self.pod["spec"]["volumes"]).find(|volume| volume["name"] == mount["name"])?;
        let root = Path::new(volume["hostPath"]["path"].as_str()?);
        Some(root.join(mount["subPath"].as_str().unwrap_or_default()).join(rest))
    }

    /// Whether the edits below work: there is one container, and its image and each `--flag=value` have a
    /// line of their own.
    pub(super) fn is_editable(&self) -> bool {
        let flags = self.settings().flags;
        let mut parsed_names: Vec<_> = flags.iter().map(|word| flag_name(word)).collect();
        let mut names_in_lines: Vec<_> = self.text.lines().filter_map(flag_in).map(Some).collect();
        parsed_names.sort_unstable();
        names_in_lines.sort_unstable();
        let image_lines = self.text.lines().filter(|line| is_image_line(line));
        parsed_names == names_in_lines
            && image_lines.count() == 1
            && self.with_image("other", None).image() == "other"
    }

    /// Returns the manifest with `image`. It gets `--shadow-dir` if `shadow_dir` is given.
    pub(super) fn with_image(&self, image: &str, mut shadow_dir: Option<&Path>) -> Self {
        let mut text = String::new();
        for line in self.text.split_inclusive('\n') {
            match line.split_once("image:").filter(|_| is_image_line(line)) {
                Some((indent, value)) => {
                    text += &format!("{indent}image:{}", value.replacen(self.image(), image, 1));
                }
                None => text += line,
            }
            if let Some((indent, _)) = flag_in(line).and(line.split_once("- "))
                && let Some(directory) = shadow_dir.take()
            {
                text += &format!("{indent}- --shadow-dir={}\n", directory.display());
            }
        }
        Self::new(text)
    }

    /// Returns the manifest without the flags that only Kelson has.
    pub(super) fn without_kelsons_flags(&self) -> Self {
        let lines = self.text.split_inclusive('\n');
        Self::new(lines.filter(|line| !flag_in(line).is_some_and(flags::is_only_kelsons)).collect())
    }

    /// Returns the flags that [`Self::without_kelsons_flags`] removes, apart from the migration's own.
    pub(super) fn kelsons_flags(&self) -> Vec<String> {
        let names = self.text.lines().filter_map(flag_in);
        names
            .filter(|name| flags::is_only_kelsons(name) && *name != "shadow-dir")
            .map(|name| format!("--{name}"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ETCDS: &str = r#"
metadata: {name: etcd, namespace: kube-system}
spec:
  containers:
  - command:
    - etcd
    - --data-dir=$(ROOT)/etcd
    - "--name=a"
    env:
    - {name: ROOT, value: /var/lib}
    - name: ETCD_QUOTA_BACKEND_BYTES
      value: "4000000"
    - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    image: registry.example/etcd:3.6.4-0  # pinned
    imagePullPolicy: IfNotPresent
    volumeMounts: [{name: data, mountPath: /var/lib/etcd}, {name: all, mountPath: /var}]
  volumes: [{name: data, hostPath: {path: /srv/etcd}}, {name: all, emptyDir: {}}]
"#;

    #[test]
    fn a_round_trip_leaves_the_manifest_as_it_was() {
        let etcds = Manifest::new(ETCDS.to_owned());
        assert!(etcds.is_editable());
        let kelsons = etcds.with_image("kelson:1", Some(Path::new("/shadow")));
        assert_eq!(kelsons.image(), "kelson:1");
        assert_eq!(
            kelsons.settings().flags,
            ["--data-dir=/var/lib/etcd", "--shadow-dir=/shadow", "--name=a"]
        );
        let tuned =
            Manifest::new(kelsons.text.replace("- etcd\n", "- etcd\n    - --compact-near-quota=true\n"));
        assert_eq!(tuned.kelsons_flags(), ["--compact-near-quota"]);
        assert_eq!(tuned.without_kelsons_flags().with_image(etcds.image(), None).text, ETCDS);
    }

    #[test]
    fn variables_and_volumes_are_read() {
        let manifest = Manifest::new(ETCDS.to_owned());
        let settings = manifest.settings();
        assert_eq!(settings.setting("quota-backend-bytes").unwrap(), "4000000");
        assert_eq!(manifest.host_path(&settings.data_dir()).unwrap(), Path::new("/srv/etcd"));
        assert_eq!(manifest.host_path(Path::new("/var/log")), None);
    }

    #[test]
    fn a_manifest_that_line_edits_would_break_is_recognized() {
        for (part, replacement) in [
            ("- \"--name=a\"", "- --name\n    - a"),
            ("    env:", "    args: [--fairness=false]\n    env:"),
            ("  volumes:", "  - image: sidecar\n  volumes:"),
            ("spec:", "spec: ["),
        ] {
            assert!(!Manifest::new(ETCDS.replace(part, replacement)).is_editable(), "{replacement}");
        }
    }
}
