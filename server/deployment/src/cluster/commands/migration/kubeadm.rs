//! What kubeadm needs in order to keep Kelson's image, and to rebuild a control plane.

use std::collections::BTreeSet;

/// Returns the `imageRepository` and the `imageTag` from which kubeadm would build `image`.
///
/// `kubeadm upgrade` parses the tag as a semantic version, and fails for `latest` or a digest. Source:
/// `performEtcdStaticPodUpgrade` in Kubernetes 1.34 to 1.37.
fn parts(image: &str) -> Option<(&str, &str)> {
    let (repository, tag) = image.rsplit_once("/etcd:")?;
    let (version, _) = tag.split_once('-').unwrap_or((tag, ""));
    let numbers: Vec<_> = version.trim_start_matches('v').split('.').collect();
    let is_version = numbers.len() == 3 && numbers.iter().all(|number| number.parse::<u64>().is_ok());
    (is_version && !tag.contains('@')).then_some((repository, tag))
}

/// Returns a warning if kubeadm cannot keep `image`.
pub(super) fn warning(image: &str) -> Option<String> {
    parts(image).is_none().then(|| {
        "kubeadm can keep only an image that is named REPOSITORY/etcd:TAG, without a digest. The tag must be a \
         version such as 3.7.1-kelson.1, or 'kubeadm upgrade' fails."
            .to_owned()
    })
}

/// Returns the lines that tell kubeadm to keep `image`, with placeholders for a name that kubeadm cannot use.
pub(super) fn advice(image: &str, is_stacked: bool) -> Vec<String> {
    if !is_stacked {
        return vec![
            "These hosts run no kube-apiserver, so the store is external, and the cluster's kubeadm-config needs no change.".to_owned(),
            "If you generate their manifests again, use Kelson's image; see docs/kubernetes.md#kubeadm.".to_owned(),
        ];
    }
    let mut lines = vec![
        "Once kube-apiserver is back, run 'kubectl -n kube-system edit configmap kubeadm-config'.".to_owned(),
        "Unless the ClusterConfiguration has etcd.external, set these in it:".to_owned(),
    ];
    let (repository, tag) = parts(image).unwrap_or(("REPOSITORY", "TAG"));
    lines.extend(["  etcd:", "    local:"].map(str::to_owned));
    lines.extend([format!("      imageRepository: {repository}"), format!("      imageTag: {tag}")]);
    lines
}

/// Returns the files from which a control plane can be rebuilt. `needed_files` are those that its members
/// read, among them `server_certificate`.
///
/// kubeadm issues the members' certificates again, but only with the keys of the CAs. Without the key of the
/// service accounts, the tokens of the restored cluster would be invalid.
pub(super) fn files_to_keep(
    server_certificate: &str,
    mut needed_files: BTreeSet<String>,
) -> BTreeSet<String> {
    let Some(pki) = server_certificate.strip_suffix("/etcd/server.crt") else {
        return needed_files;
    };
    for file in ["ca.crt", "server.crt", "server.key", "peer.crt", "peer.key"] {
        needed_files.remove(&format!("{pki}/etcd/{file}"));
    }
    needed_files.extend(["ca", "front-proxy-ca", "sa", "etcd/ca"].map(|stem| format!("{pki}/{stem}.*")));
    needed_files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_needs_the_keys_from_which_kubeadm_issues_the_others() {
        let needed = ["/keys/data.key", "/pki/etcd/ca.crt", "/pki/etcd/peer.key", "/pki/etcd/server.crt"];
        assert_eq!(
            Vec::from_iter(files_to_keep("/pki/etcd/server.crt", needed.map(str::to_owned).into())),
            ["/keys/data.key", "/pki/ca.*", "/pki/etcd/ca.*", "/pki/front-proxy-ca.*", "/pki/sa.*"]
        );
    }

    #[test]
    fn only_a_tag_that_kubeadm_can_parse_is_advised() {
        let is_advised = |image: &str| {
            let has_placeholder = advice(image, true).concat().contains("imageTag: TAG");
            assert_eq!(warning(image).is_some(), has_placeholder, "{image}");
            !has_placeholder
        };
        for tag in ["3.7.1-kelson.0.11.0", "v3.7.1"] {
            assert!(is_advised(&format!("registry.example:5000/kelson/etcd:{tag}")), "{tag}");
        }
        for tag in ["latest", "3.7", "3.7.1-kelson@sha256:00"] {
            assert!(!is_advised(&format!("registry.example/kelson/etcd:{tag}")), "{tag}");
        }
        assert!(!is_advised("registry.example/kelson:3.7.1"));
    }
}
