//! Cluster bootstrap: validates `--initial-cluster` and derives the member and cluster ids from it.
//!
//! Only a member without data uses these flags. A member with data reads its membership from disk, because
//! its flags may be out of date.

use std::collections::BTreeMap;

use kelson_raft::config::BootstrapMember;

use super::urls::{self, Unresolved, Url};
use super::{ClusterSettings, Config, ids};

/// A cluster to be bootstrapped, as one of its members sees it. All members compute the same ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    /// This member.
    pub member_id: u64,
    /// The cluster.
    pub cluster_id: u64,
    /// All founding members, by id.
    pub members: Vec<BootstrapMember>,
}

type UrlsByName = BTreeMap<String, Vec<Url>>;

/// Why the flags describe no cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("{0}")]
    Invalid(String),
    /// The flags differ as the text says, but may agree once a name resolves.
    #[error("{0} ({1})")]
    Unresolved(String, Unresolved),
}

impl From<String> for BootstrapError {
    fn from(text: String) -> Self {
        Self::Invalid(text)
    }
}

impl Bootstrap {
    /// Reads the flags of the member called `name`. Errors are etcd's texts.
    pub fn new(name: &str, cluster: &ClusterSettings) -> Result<Self, String> {
        Self::attempt(name, cluster).map_err(|error| error.to_string())
    }

    /// Returns the cluster that the flags in `config` would bootstrap; `None` if they are invalid, or need a
    /// discovery. It resolves no names, so it does not check this member's own URLs.
    pub fn from_flags(config: &Config) -> Option<Self> {
        let cluster = ClusterSettings { joins_existing: true, ..config.cluster.clone() };
        Self::new(&config.name, &cluster).ok().filter(|_| config.discovery.is_none())
    }

    /// As [`Self::new`], with an error that says whether another attempt may succeed. Blocks on name
    /// resolution.
    pub fn attempt(name: &str, cluster: &ClusterSettings) -> Result<Self, BootstrapError> {
        if name.contains([',', '=']) {
            return Err(format!(
                "--name {name:?} has a comma or an equals sign, which separate the names and URLs of --initial-cluster"
            )
            .into());
        }
        let by_name = parse(&cluster.initial_cluster)
            .map_err(|cause| format!("error setting up initial cluster: {cause}"))?;
        if by_name.is_empty() {
            return Err("initial cluster unset and no discovery endpoints found".to_owned().into());
        }
        let own = by_name.get(name).ok_or_else(|| {
            format!("couldn't find local name {name:?} in the initial cluster configuration")
        })?;
        check_duplicates(&by_name)?;
        // etcd compares them only for a founding member.
        if !cluster.joins_existing {
            check_own(name, own, &cluster.advertise_peer_urls)?;
        }
        let mut members: Vec<BootstrapMember> = by_name
            .values()
            .map(|peer_urls| BootstrapMember {
                id: ids::member_id(peer_urls, &cluster.token),
                peer_urls: peer_urls.iter().map(Url::to_string).collect(),
            })
            .collect();
        members.sort_by_key(|member| member.id);
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        Ok(Self {
            member_id: ids::member_id(own, &cluster.token),
            cluster_id: ids::cluster_id(&ids),
            members,
        })
    }
}

/// `name=url,...`; a name that comes again adds a URL.
fn parse(text: &str) -> Result<UrlsByName, String> {
    let mut by_name: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for entry in text.split(',').filter(|entry| !entry.is_empty()) {
        let (name, url) = entry.split_once('=').ok_or_else(|| {
            format!("{entry:?} is not NAME=URL, such as m1=http://10.0.0.1:2380; a name cannot have a comma")
        })?;
        by_name.entry(name.trim().to_owned()).or_default().push(url);
    }
    by_name.into_iter().map(|(name, urls)| Ok((name, Url::parse_list(&urls.join(","))?))).collect()
}

fn render(by_name: &UrlsByName) -> String {
    let pairs: Vec<String> =
        by_name.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}"))).collect();
    pairs.join(",")
}

fn check_duplicates(by_name: &UrlsByName) -> Result<(), String> {
    let mut all: Vec<&Url> = by_name.values().flatten().collect();
    all.sort();
    if all.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(format!("initial cluster {} has duplicate url", render(by_name)));
    }
    Ok(())
}

/// What the cluster says of this member must be what it says of itself, as text or once names are resolved.
fn check_own(name: &str, in_cluster: &[Url], advertised: &[Url]) -> Result<(), BootstrapError> {
    let difference = || difference(name, in_cluster, advertised);
    match urls::same_endpoints(in_cluster, advertised) {
        Ok(true) => Ok(()),
        Ok(false) => Err(difference().into()),
        Err(cause) => Err(BootstrapError::Unresolved(difference(), cause)),
    }
}

fn difference(name: &str, in_cluster: &[Url], advertised: &[Url]) -> String {
    let pairs = |urls: &[&Url]| -> String {
        let pairs: Vec<String> = urls.iter().map(|url| format!("{name}={url}")).collect();
        pairs.join(",")
    };
    let missing: Vec<&Url> = in_cluster.iter().filter(|url| !advertised.contains(url)).collect();
    if !missing.is_empty() {
        return format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
            pairs(&missing),
            urls::join(advertised)
        );
    }
    let missing: Vec<&str> =
        advertised.iter().filter(|url| !in_cluster.contains(url)).map(Url::as_str).collect();
    format!(
        "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
        missing.join(","),
        pairs(&in_cluster.iter().collect::<Vec<_>>())
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn settings(initial_cluster: &str, advertised: &str) -> ClusterSettings {
        ClusterSettings {
            initial_cluster: initial_cluster.to_owned(),
            token: "etcd-cluster".to_owned(),
            joins_existing: false,
            advertise_peer_urls: Url::parse_list(advertised).expect("valid"),
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            pre_vote: true,
            auto_compaction: None,
            quota_backend_bytes: None,
        }
    }

    #[test]
    fn a_single_member_gets_etcds_ids() {
        let settings = settings("default=http://localhost:2380", "http://localhost:2380");
        let bootstrap = Bootstrap::new("default", &settings).expect("valid");
        assert_eq!(format!("{:x}", bootstrap.member_id), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", bootstrap.cluster_id), "cdf818194e3a8c32");
        assert_eq!(bootstrap.members.len(), 1);
    }

    #[test]
    fn all_members_compute_the_same_cluster_whatever_the_order() {
        let a =
            settings("a=http://127.0.0.1:1,b=http://127.0.0.1:2,b=http://127.0.0.1:3", "http://127.0.0.1:1");
        let b = settings(
            "b=http://127.0.0.1:3,b=http://127.0.0.1:2,a=http://127.0.0.1:1",
            "http://127.0.0.1:2,http://127.0.0.1:3",
        );
        let a = Bootstrap::new("a", &a).expect("valid");
        let b = Bootstrap::new("b", &b).expect("valid");
        assert_eq!((a.cluster_id, &a.members), (b.cluster_id, &b.members));
        assert_ne!(a.member_id, b.member_id);
    }

    #[test]
    fn contradictions_are_refused_in_etcds_words() {
        for (cluster, advertised, message) in [
            ("", "http://127.0.0.1:1", "initial cluster unset and no discovery endpoints found"),
            (
                "b=http://127.0.0.1:1",
                "http://127.0.0.1:1",
                "couldn't find local name \"a\" in the initial cluster configuration",
            ),
            (
                "a=http://127.0.0.1:1,b=http://127.0.0.1:1",
                "http://127.0.0.1:1",
                "initial cluster a=http://127.0.0.1:1,b=http://127.0.0.1:1 has duplicate url",
            ),
            (
                "a=http://127.0.0.1:1",
                "http://127.0.0.1:2",
                "--initial-cluster has a=http://127.0.0.1:1 but missing from \
                 --initial-advertise-peer-urls=http://127.0.0.1:2",
            ),
            (
                "a=http://127.0.0.1:1",
                "http://127.0.0.1:1,http://127.0.0.1:2",
                "--initial-advertise-peer-urls has http://127.0.0.1:2 but missing from \
                 --initial-cluster=a=http://127.0.0.1:1",
            ),
            (
                "a",
                "http://127.0.0.1:1",
                "error setting up initial cluster: \"a\" is not NAME=URL, such as m1=http://10.0.0.1:2380; \
                 a name cannot have a comma",
            ),
        ] {
            let error = Bootstrap::new("a", &settings(cluster, advertised)).expect_err(cluster);
            assert_eq!(error, message);
        }
        let error = Bootstrap::new("a,b", &settings("a,b=http://a:1", "http://a:1")).unwrap_err();
        assert!(error.starts_with(r#"--name "a,b" has a comma"#), "{error}");
    }

    #[test]
    fn names_that_resolve_to_the_same_address_agree() {
        for advertised in ["http://127.0.0.1:01", "http://[::ffff:127.0.0.1]:1"] {
            let settings = settings("a=http://127.0.0.1:1", advertised);
            assert!(Bootstrap::new("a", &settings).is_ok(), "{advertised}");
        }
    }
}
