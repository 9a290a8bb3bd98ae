//! [`MemberClient`]: calls to the machine's own member, which may be etcd or Kelson.

use std::fs;
use std::future::ready;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures::stream::{FuturesUnordered, StreamExt};
use kelson_commands::common::rpc_status::is_about_token;
use kelson_commands::migration::check_adoption::Hash;
use kelson_proto::etcdserverpb as pb;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::config::tls::KeyPairFiles;
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Access, Client, Dialer, cause, within};
use tempfile::TempDir;
use tonic::Code;

use super::invocation::ServerInvocation;
use super::protocol::{Listed, Login, Roster, Status};
use super::system;

/// Time limit of a call that takes no work. Each observation of a frozen member takes this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Time limit of a hash, and of each block of a snapshot. The member sends nothing while it scans its data.
const SCAN_TIMEOUT: Duration = Duration::from_secs(600);

/// Pause between two attempts to use a token that the member does not know yet.
const TOKEN_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How long a member may fail to complete a write, for example during an election.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two attempts to write.
const WRITE_RETRY_PAUSE: Duration = Duration::from_millis(300);

/// The client URL of a member that sets none.
const DEFAULT_URL: &str = "http://localhost:2379";

/// A connection to the member, which has responded.
pub(super) struct MemberClient {
    pub client: Client,
    status: pb::StatusResponse,
    runtime: Runtime,
    /// Holds the credentials, because the TLS library reads files.
    pub files: TempDir,
}

/// Returns kubeadm's health check certificate, which is beside the CA that the member trusts.
pub(super) fn kubeadm_login(settings: &ServerInvocation) -> Option<Login> {
    let bundle = settings.path("trusted-ca-file")?;
    let read = |name| fs::read(bundle.with_file_name(name)).ok();
    Some(Login {
        key_pair: read("healthcheck-client.crt").zip(read("healthcheck-client.key")),
        bundle: fs::read(bundle).ok(),
        password: None,
    })
}

/// Returns the URLs at which the member with `settings` may respond. A certificate need not be valid for all.
fn candidate_urls(settings: &ServerInvocation) -> Vec<Url> {
    let mut urls = [settings.urls("advertise-client-urls"), settings.urls("listen-client-urls")].concat();
    if settings.setting("listen-client-urls").is_none() {
        urls.extend(Url::parse(DEFAULT_URL));
    }
    // A witness advertises no client URL, and its certificate has the host of its peer URL.
    for peer_url in settings.urls("initial-advertise-peer-urls") {
        let host = peer_url.authority().rsplit_once(':').map_or("", |(host, _)| host);
        let wildcards = settings
            .urls("listen-client-urls")
            .into_iter()
            .filter(|url| ["0.0.0.0", "::"].contains(&url.host()));
        urls.extend(
            wildcards.flat_map(|url| Url::parse(&format!("{}://{host}:{}", url.scheme().name(), url.port()))),
        );
    }
    let mut distinct_urls = Vec::new();
    for url in urls {
        if !distinct_urls.contains(&url) {
            distinct_urls.push(url);
        }
    }
    distinct_urls
}

fn empty_read(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), count_only: true, serializable, ..pb::RangeRequest::default() }
}

fn failure(status: tonic::Status) -> anyhow::Error {
    anyhow!(cause(&status))
}

/// Waits until the member of `client` accepts a token from another member, for at most [`PROBE_TIMEOUT`].
/// etcd rejects such a token until it has applied the login's log entry, instead of waiting for that entry.
async fn wait_for_token(client: &Client) {
    let retries = async {
        while let Err(status) = client.call(client.kv().range(client.request(empty_read(true)))).await
            && is_about_token(status.message())
        {
            tokio::time::sleep(TOKEN_RETRY_PAUSE).await;
        }
    };
    // If the token is still rejected, the caller's next call reports that.
    let _ = tokio::time::timeout(PROBE_TIMEOUT, retries).await;
}

impl MemberClient {
    /// Connects to the member `id`, which runs with `settings`. If `login_urls` are given, the password is
    /// first tried at those.
    pub(super) fn connect(
        settings: &ServerInvocation,
        login: &Login,
        login_urls: &[String],
        id: u64,
    ) -> anyhow::Result<Self> {
        let files = crate::durable::private_directory()?;
        let dialer = Dialer::for_grpc(&access(settings, login, files.path())?).map_err(anyhow::Error::msg)?;
        let runtime = Runtime::new().map_err(anyhow::Error::msg)?;
        let urls = candidate_urls(settings);
        let log_in = async |url: Url| {
            let mut client = dialer.client(runtime.handle(), &url);
            client.log_in().await.map(|()| client).map_err(failure)
        };
        let voter = login.password.as_ref().and_then(|_| {
            let urls = login_urls.iter().filter_map(|url| Url::parse(url).ok());
            let logins: FuturesUnordered<_> = urls.map(&log_in).collect();
            runtime.block_on(logins.filter_map(|result| ready(result.ok())).next())
        });
        let attempt = async |url: &Url| {
            let client = match &voter {
                Some(voter) => {
                    let client = dialer.client(runtime.handle(), url).with_token_of(voter);
                    wait_for_token(&client).await;
                    client
                }
                None => log_in(url.clone()).await?,
            };
            let status = client
                .call(client.maintenance().status(client.request(pb::StatusRequest {})))
                .await
                .map_err(failure)?;
            // An advertised URL can be that of a load balancer.
            match status.header.as_ref().is_some_and(|header| header.member_id == id) {
                true => Ok((client, status)),
                false => Err(anyhow!("another member responds")),
            }
        };
        let (client, status) = runtime.block_on(async {
            let mut attempts: FuturesUnordered<_> =
                urls.iter().map(async |url| (url, attempt(url).await)).collect();
            let mut causes = Vec::new();
            while let Some((url, result)) = attempts.next().await {
                match result {
                    Ok(found) => return Ok(found),
                    Err(cause) => causes.push(format!("{url}: {cause}")),
                }
            }
            causes.sort();
            Err(anyhow!(causes.join("; ")))
        })?;
        Ok(Self { client, status, runtime, files })
    }

    /// Returns its status, if it completes a linearizable read. A learner of etcd makes no such read, so it
    /// only has to know a leader.
    pub(super) fn serving_status(&self) -> anyhow::Result<Status> {
        let Self { client, status, .. } = self;
        if status.leader == 0 {
            bail!("it has no leader");
        }
        let read = empty_read(status.is_learner);
        self.runtime.block_on(client.call(client.kv().range(client.request(read)))).map_err(failure)?;
        Ok(Status {
            version: status.version.clone(),
            is_leader: status.header.as_ref().is_some_and(|header| header.member_id == status.leader),
            database_bytes: status.db_size.unsigned_abs(),
            used_bytes: status.db_size_in_use.unsigned_abs(),
            alarms: status.errors.clone(),
        })
    }

    /// Returns the cluster id and the revision that the member has reported.
    pub(super) fn cluster_and_revision(&self) -> (u64, u64) {
        let header = self.status.header.as_ref();
        header.map_or((0, 0), |header| (header.cluster_id, header.revision.unsigned_abs()))
    }

    /// Returns why the member accepts no write, or `None` if it does.
    ///
    /// The probe is a transaction with a put and a condition that is never true. etcd checks its quota and
    /// its alarms, and commits the transaction through Raft, but no key and no revision changes.
    pub(super) fn try_write(&self) -> Option<String> {
        let probe = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "\0".into(),
                result: pb::compare::CompareResult::Less.into(),
                target: pb::compare::CompareTarget::Version.into(),
                target_union: Some(pb::compare::TargetUnion::Version(0)),
                ..pb::Compare::default()
            }],
            success: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                    key: "\0".into(),
                    ..pb::PutRequest::default()
                })),
            }],
            failure: Vec::new(),
        };
        let client = &self.client;
        let mut refusal = None;
        system::wait_until(WRITE_TIMEOUT, || {
            let result = self.runtime.block_on(client.call(client.kv().txn(client.request(probe.clone()))));
            // etcd checks permissions only after it has committed a request.
            refusal = result.err().filter(|status| status.code() != Code::PermissionDenied);
            let is_final =
                |status: &tonic::Status| [Code::ResourceExhausted, Code::DataLoss].contains(&status.code());
            let is_done = refusal.as_ref().is_none_or(is_final);
            if !is_done {
                system::pause(WRITE_RETRY_PAUSE);
            }
            is_done
        });
        refusal.as_ref().map(cause)
    }

    /// Clears the NOSPACE alarms of all members.
    pub(super) fn clear_space_alarms(&self) -> anyhow::Result<()> {
        use pb::alarm_request::AlarmAction;
        let client = &self.client;
        let send = |action: AlarmAction, member_id| {
            let request = client.request(pb::AlarmRequest {
                action: action.into(),
                member_id,
                alarm: pb::AlarmType::Nospace.into(),
            });
            self.runtime.block_on(client.call(client.maintenance().alarm(request))).map_err(failure)
        };
        let alarms = send(AlarmAction::Get, 0)?.alarms;
        alarms.iter().try_for_each(|alarm| send(AlarmAction::Deactivate, alarm.member_id).map(drop))
    }

    pub(super) fn roster(&self) -> anyhow::Result<Roster> {
        let client = &self.client;
        let request = client.request(pb::MemberListRequest::default());
        let response = self.runtime.block_on(client.call(client.cluster().member_list(request)));
        let listed = |member: pb::Member| Listed {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_ur_ls,
            is_learner: member.is_learner,
        };
        Ok(Roster {
            index: self.status.raft_applied_index,
            members: response.map_err(failure)?.members.into_iter().map(listed).collect(),
        })
    }

    /// Returns its hash at `revision`, or at its current one for 0.
    pub(super) fn hash(&self, revision: i64) -> anyhow::Result<Hash> {
        let request = self.client.request(pb::HashKvRequest { revision });
        let response =
            self.runtime.block_on(within(SCAN_TIMEOUT, self.client.maintenance().hash_kv(request)));
        let response = response.map_err(failure)?.into_inner();
        Ok(Hash {
            revision: if revision == 0 { response.header.unwrap_or_default().revision } else { revision },
            compact_revision: response.compact_revision,
            hash: response.hash.into(),
        })
    }

    /// Writes a snapshot of it to `output`.
    pub(super) fn snapshot(&self, output: &mut dyn Write) -> anyhow::Result<()> {
        self.runtime.block_on(async {
            let request = self.client.request(pb::SnapshotRequest {});
            let response = within(SCAN_TIMEOUT, self.client.maintenance().snapshot(request)).await;
            let mut blocks = response.map_err(failure)?.into_inner();
            while let Some(block) = within(SCAN_TIMEOUT, blocks.message()).await.map_err(failure)? {
                output.write_all(&block.blob)?;
            }
            Ok(())
        })
    }
}

/// Writes the files of `login` to `directory`, and returns the access that uses them.
fn access(settings: &ServerInvocation, login: &Login, directory: &Path) -> anyhow::Result<Access> {
    let write = |name, contents: &[u8]| -> std::io::Result<PathBuf> {
        let path = directory.join(name);
        fs::write(&path, contents).map(|()| path)
    };
    let mut access =
        Access { credentials: login.password.clone(), timeout: PROBE_TIMEOUT, ..Access::default() };
    // No CA has issued the certificate of such a member.
    access.tls.self_signed = settings.is_on("auto-tls") && settings.setting("cert-file").is_none();
    if let Some(bundle) = &login.bundle {
        access.tls.trusted_ca_file = Some(write("ca.crt", bundle)?);
    }
    if let Some((certificate, key)) = &login.key_pair {
        access.tls.key_pair = Some(KeyPairFiles {
            certificate: write("client.crt", certificate)?,
            key: write("client.key", key)?,
        });
    }
    Ok(access)
}
