//! `kelson member`: lists and changes the members.

use std::io::Write;

use clap::{Args, Subcommand};
use kelson_proto::etcdserverpb as pb;

use super::printer::Printer;
use super::roster::{Roster, is_id_of};
use super::{Call, PLAIN, WITH_TABLE, change, read, with_session};
use crate::client::keys::ReadConsistency;
use crate::common::output::CommandError;
use crate::common::render::fields::Fields;
use crate::common::render::json;
use crate::common::render::text::go_quoted;
use crate::common::values::Format;

const TITLES: [&str; 6] = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];

/// List and change the members, as etcdctl does.
///
/// MEMBER is a member's hexadecimal id, its name or one of its peer URLs.
#[derive(Subcommand)]
pub enum Command {
    /// List the members: id, status, name, peer URLs, client URLs, and whether each is a learner.
    List {
        #[command(flatten)]
        consistency: ReadConsistency,
        #[command(flatten)]
        call: Call<WITH_TABLE>,
    },
    /// Add a member, and print the settings with which to start it on an empty data directory.
    ///
    /// A learner serves only Status, serializable reads and snapshots, until `member promote` makes it a
    /// voter.
    Add {
        name: String,
        #[command(flatten)]
        urls: PeerUrls,
        /// Add a member that does not vote.
        #[arg(long)]
        learner: bool,
        #[command(flatten)]
        call: Call<PLAIN>,
    },
    /// Remove the member that has this hexadecimal id, name or peer URL.
    ///
    /// A member that responds is removed only by its id, which the refusal prints. A replacement has the same
    /// name and peer URL, so a repeated command would otherwise remove it too.
    ///
    /// A frozen member can count as responding if the endpoint runs etcd or serves no status report. A member
    /// that has never started has no name, so give its peer URL.
    Remove {
        member: String,
        #[command(flatten)]
        call: Call<PLAIN>,
    },
    /// Set the peer URLs of the member that has this hexadecimal id, name or peer URL.
    Update {
        member: String,
        #[command(flatten)]
        urls: PeerUrls,
        #[command(flatten)]
        call: Call<PLAIN>,
    },
    /// Promote the learner that has this hexadecimal id, name or peer URL.
    ///
    /// That fails until it has caught up.
    Promote {
        member: String,
        #[command(flatten)]
        call: Call<PLAIN>,
    },
}

/// The flag that says where a member's peers reach it.
#[derive(Args)]
pub struct PeerUrls {
    /// The member's peer URLs, separated by commas.
    #[arg(long, value_name = "URLS")]
    peer_urls: String,
}

impl PeerUrls {
    fn list(&self) -> Vec<String> {
        self.peer_urls.split(',').map(str::to_owned).collect()
    }
}

pub fn run(command: &Command, output: &mut dyn Write) -> Result<(), CommandError> {
    match command {
        Command::List { consistency, call } => list(consistency, call, output),
        Command::Add { name, urls, learner, call } => add(name, &urls.list(), *learner, call, output),
        Command::Remove { member, call } => remove(member, call, output),
        Command::Update { member, urls, call } => update(member, urls.list(), call, output),
        Command::Promote { member, call } => promote(member, call, output),
    }
}

fn list(
    consistency: &ReadConsistency,
    call: &Call<WITH_TABLE>,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let ids = Ids::of(call);
    let request = pb::MemberListRequest { linearizable: !consistency.is_serializable() };
    let response =
        read(&call.connection, async |client| client.cluster().member_list(client.request(request)).await)?;
    let row = |member: &pb::Member| {
        [
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    let json = ids.response(response.header, None, &response.members);
    printer.rows(TITLES, &response.members.iter().map(row).collect::<Vec<_>>(), &json, |fields| {
        fields.header(response.header);
        for member in &response.members {
            add_fields(member, fields);
        }
    })
}

fn add_fields(member: &pb::Member, fields: &mut Fields) {
    fields.id("ID", member.id).quoted("Name", &member.name);
    for url in &member.peer_ur_ls {
        fields.quoted("PeerURL", url);
    }
    for url in &member.client_ur_ls {
        fields.quoted("ClientURL", url);
    }
    fields.plain("IsLearner", member.is_learner).end_item();
}

fn add(
    name: &str,
    urls: &[String],
    is_learner: bool,
    call: &Call<PLAIN>,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let ids = Ids::of(call);
    let request = pb::MemberAddRequest { peer_ur_ls: urls.to_vec(), is_learner };
    let response =
        change(&call.connection, async |client| client.cluster().member_add(client.request(request)).await)?;
    let new_member = response.member.unwrap_or_default();
    if printer.format == Format::Json {
        return printer.line(ids.response(response.header, Some(&new_member), &response.members));
    }
    let action = if new_member.is_learner { "added as learner to" } else { "added to" };
    printer.line(outcome(new_member.id, action, response.header))?;
    printer.line("")?;
    let cluster = response.members.iter().flat_map(|member| {
        let name = if member.id == new_member.id { name } else { &member.name };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    [
        ("NAME", name),
        ("INITIAL_CLUSTER", &cluster.collect::<Vec<_>>().join(",")),
        ("INITIAL_ADVERTISE_PEER_URLS", &urls.join(",")),
        ("INITIAL_CLUSTER_STATE", "existing"),
    ]
    .iter()
    .try_for_each(|(setting, value)| printer.line(format!("ETCD_{setting}={}", go_quoted(value.as_bytes()))))
}

fn remove(word: &str, call: &Call<PLAIN>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let ids = Ids::of(call);
    let (id, response) = with_session(&call.connection, async |session| {
        let roster = Roster::read(session).await?;
        let member = roster.find(word)?;
        let id = member.id;
        if !is_id_of(member, word) && roster.responds(session, member).await? {
            return Err(CommandError::Failed(format!(
                "{word} responds, and may be the replacement of the member that you mean; to remove it, stop it first, \
                 or give its id: `kelson member remove {id:x}`"
            )));
        }
        let request = pb::MemberRemoveRequest { id };
        let removing =
            session.change(async |client| client.cluster().member_remove(client.request(request)).await);
        Ok((id, removing.await?))
    })?;
    let json = ids.response(response.header, None, &response.members);
    printer.result([outcome(id, "removed from", response.header)], &json)
}

fn update(
    word: &str,
    peer_ur_ls: Vec<String>,
    call: &Call<PLAIN>,
    output: &mut dyn Write,
) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let ids = Ids::of(call);
    let (id, response) = with_session(&call.connection, async |session| {
        let id = Roster::read(session).await?.find(word)?.id;
        let request = pb::MemberUpdateRequest { id, peer_ur_ls };
        let updating =
            session.change(async |client| client.cluster().member_update(client.request(request)).await);
        Ok((id, updating.await?))
    })?;
    let json = ids.response(response.header, None, &response.members);
    printer.result([outcome(id, "updated in", response.header)], &json)
}

fn promote(word: &str, call: &Call<PLAIN>, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(call, output);
    let ids = Ids::of(call);
    let (id, response) = with_session(&call.connection, async |session| {
        let id = Roster::read(session).await?.find(word)?.id;
        let request = pb::MemberPromoteRequest { id };
        let promoting =
            session.change(async |client| client.cluster().member_promote(client.request(request)).await);
        Ok((id, promoting.await?))
    })?;
    let json = ids.response(response.header, None, &response.members);
    printer.result([outcome(id, "promoted in", response.header)], &json)
}

/// Returns the line that reports the change of the member `id`.
fn outcome(id: u64, action: &str, header: Option<pb::ResponseHeader>) -> String {
    format!("Member {id:16x} {action} cluster {:16x}", header.unwrap_or_default().cluster_id)
}

/// How JSON shows the ids of members and clusters.
#[derive(Clone, Copy)]
enum Ids {
    Numbers,
    Hexadecimal,
}

impl Ids {
    fn of<const N: usize>(call: &Call<N>) -> Self {
        if call.hex { Self::Hexadecimal } else { Self::Numbers }
    }

    fn id(self, id: u64) -> String {
        match self {
            Self::Numbers => id.to_string(),
            Self::Hexadecimal => format!("\"{id:x}\""),
        }
    }

    fn member(self, member: &pb::Member) -> String {
        json::object([
            ("ID", self.id(member.id)),
            ("name", json::string(&member.name)),
            ("peerURLs", json::strings(&member.peer_ur_ls)),
            ("clientURLs", json::strings(&member.client_ur_ls)),
            ("isLearner", member.is_learner.to_string()),
        ])
    }

    /// Returns the JSON of any response of the Cluster service. Only that of an addition has an `new_member`
    /// member.
    fn response(
        self,
        header: Option<pb::ResponseHeader>,
        new_member: Option<&pb::Member>,
        members: &[pb::Member],
    ) -> String {
        let header = header.unwrap_or_default();
        let header = json::object([
            ("cluster_id", self.id(header.cluster_id)),
            ("member_id", self.id(header.member_id)),
            ("revision", header.revision.to_string()),
            ("raft_term", header.raft_term.to_string()),
        ]);
        json::object([
            ("header", header),
            ("member", new_member.map(|new_member| self.member(new_member)).unwrap_or_default()),
            ("members", json::array(members.iter().map(|member| self.member(member)))),
        ])
    }
}
