//! [`Roster`]: the member list, in which a word of the command line names a member by its id, its name or one
//! of its peer URLs.

use std::time::Duration;

use anyhow::anyhow;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kelson_proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse, StatusRequest};
use kelson_shared::config::urls::Url;
use kelson_shared::rpc::client::{Client, Dialer, cause, within};
use kelson_shared::rpc::errors::ClientError;
use tonic::Status;

use crate::common::output::CommandError;
use crate::common::rpc_status::is_about_user;
use crate::common::session::Session;
use crate::diagnosis::status::client::{Reports, parse};

/// Age in seconds from which a health report no longer shows that its member runs. A frozen member's
/// connection stays open for longer.
const REPORT_SECONDS_MAX: u64 = 3;

/// The members, as a quorum knows them.
pub(super) struct Roster(pub MemberListResponse);

impl Roster {
    pub(super) async fn read(session: &mut Session) -> Result<Self, CommandError> {
        let request = MemberListRequest { linearizable: true };
        let list = async |client: &Client| client.cluster().member_list(client.request(request)).await;
        Ok(Self(session.read(list).await?))
    }

    /// Returns the one member that `word` names. A name such as `db1` is also a hexadecimal id, so a word can
    /// fit several.
    pub(super) fn find(&self, word: &str) -> anyhow::Result<&Member> {
        let url = Url::parse(word.trim_end_matches('/')).ok();
        let has_url = |member: &Member| {
            url.is_some() && member.peer_ur_ls.iter().any(|own| Url::parse(own).ok() == url)
        };
        // A member that has not started has no name.
        let has_name = |member: &Member| member.name == word && !word.is_empty();
        let fits = |member: &&Member| is_id_of(member, word) || has_name(member) || has_url(member);
        match self.0.members.iter().filter(fits).collect::<Vec<_>>()[..] {
            [member] => Ok(member),
            [] => Err(anyhow!(
                "{}: no member has the id, name or peer URL {word:?}",
                ClientError::MemberNotFound
            )),
            ref several => {
                let described =
                    |member: &&Member| format!("{:016x} at {}", member.id, member.peer_ur_ls.join(","));
                Err(anyhow!(
                    "{word:?} fits several members: {}; name one by its full id or its peer URL",
                    several.iter().map(described).collect::<Vec<_>>().join(" and ")
                ))
            }
        }
    }

    /// Returns whether `member` runs. The command may be unable to reach it, and a witness has no client URL,
    /// so this also asks the session's member whether the two are connected.
    pub(super) async fn responds(&self, session: &Session, member: &Member) -> anyhow::Result<bool> {
        let limit = session.client.access.timeout / 2;
        let is_session = self.0.header.is_some_and(|header| header.member_id == member.id);
        if is_session || reach(session, member, limit).await.is_some() {
            return Ok(true);
        }
        match is_connected(session, member).await {
            Some(is_connected) => Ok(is_connected),
            None => listens_for_peers(session, member, limit).await,
        }
    }
}

/// Whether `word` is the id of `member`, which is hexadecimal.
pub(super) fn is_id_of(member: &Member, word: &str) -> bool {
    u64::from_str_radix(word, 16) == Ok(member.id)
}

/// Returns a client of `member`, if it responds within `limit` at one of its client URLs or at an endpoint.
pub(super) async fn reach(session: &Session, member: &Member, limit: Duration) -> Option<Client> {
    let own: Vec<_> = (member.client_ur_ls.iter()).filter_map(|url| Url::parse(url).ok()).collect();
    let endpoints = (session.client.access.endpoints.iter()).filter(|url| !own.contains(url));
    let identify = async |url| {
        let client = session.client_of(url);
        let status = within(limit, client.maintenance().status(client.request(StatusRequest {}))).await;
        let id = status.map(|status| status.into_inner().header.unwrap_or_default().member_id);
        (client, id)
    };
    let mut responses: FuturesUnordered<_> = own.iter().chain(endpoints).map(identify).collect();
    let mut refusing = None;
    while let Some((client, id)) = responses.next().await {
        match id {
            // Several members can advertise the same URL, such as the default on localhost.
            Ok(id) if id == member.id => return Some(client),
            Err(status) if own.contains(&client.url) && is_refusal(&status) => refusing = Some(client),
            _ => {}
        }
    }
    refusing
}

/// Whether `status` comes from a server that runs, but does not accept this client or is not trusted by it.
fn is_refusal(status: &Status) -> bool {
    is_about_user(status) || ["certificate", "fatal alert"].iter().any(|words| cause(status).contains(words))
}

/// Returns whether the session's member is in contact with `member`. Returns `None` if that is unknown,
/// because no status report could be fetched. etcd serves none.
async fn is_connected(session: &Session, member: &Member) -> Option<bool> {
    let reports = Reports::new(&session.client.access).ok()?;
    let report = parse(&reports.of(&session.client.url, "").await.ok()?).ok()?;
    let seen = report.members.iter().find(|seen| is_id_of(member, &seen.id))?;
    Some(seen.is_connected && seen.report_age_seconds.is_none_or(|age| age < REPORT_SECONDS_MAX))
}

/// Returns whether a peer URL of `member` accepts a connection within `limit`. It sends nothing, because it
/// has no peer certificate.
async fn listens_for_peers(session: &Session, member: &Member, limit: Duration) -> anyhow::Result<bool> {
    let dialer = Dialer::for_http(&session.client.access).map_err(anyhow::Error::msg)?;
    let accepts = async |url: Url| {
        let scheme = if url.is_tcp() { "http" } else { "unix" };
        let plain = Url::parse(&format!("{scheme}://{}", url.authority())).ok()?;
        tokio::time::timeout(limit, dialer.clone().dial(plain)).await.ok()?.ok()
    };
    let urls = member.peer_ur_ls.iter().filter_map(|url| Url::parse(url).ok());
    let connections = futures::future::join_all(urls.map(accepts)).await;
    Ok(connections.iter().any(Option::is_some))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_names_one_member_or_is_refused() {
        let member = |(id, name): (u64, &str)| Member {
            id,
            name: name.to_owned(),
            peer_ur_ls: vec![format!("http://host{id:x}:2380")],
            ..Member::default()
        };
        let members = [(0xdb1, "a"), (2, "db1"), (3, "db2"), (4, ""), (5, "twin"), (6, "twin"), (7, "7")];
        let roster = Roster(MemberListResponse { header: None, members: members.map(member).into() });
        let find = |word| roster.find(word).map(|member| member.id).map_err(|error| error.to_string());
        for (word, id) in [
            ("a", 0xdb1),
            ("0000000000000db1", 0xdb1),
            ("db2", 3),
            ("7", 7),
            ("http://host4:2380", 4),
            ("HTTP://host5:2380/", 5),
        ] {
            assert_eq!(find(word), Ok(id), "{word}");
        }
        for word in ["", "8", "twi", "http://host4:2379"] {
            assert!(find(word).unwrap_err().contains("member not found"), "{word}");
        }
        let both = "0000000000000db1 at http://hostdb1:2380 and 0000000000000002 at http://host2:2380";
        assert!(find("db1").unwrap_err().contains(both));
        assert!(find("twin").unwrap_err().contains("fits several members"));
    }
}
