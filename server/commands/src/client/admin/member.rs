//! `kelson member`: lists and changes the members.

use std::io::Write;

use kelson_proto::etcdserverpb as pb;

use super::printer::{Format, Printer};
use super::roster::{Roster, is_id_of};
use super::{OUTPUT, PLAIN, TABLE_OUTPUT, change, read, with_session};
use crate::common::arguments::Arguments;
use crate::common::command::{Command, Takes};
use crate::common::connection;
use crate::common::flag::{ETCDCTL, Flag};
use crate::common::output::CommandError;
use crate::common::render::fields::Fields;
use crate::common::render::json;
use crate::common::render::text::go_quoted;

#[rustfmt::skip]
const HEX: &[Flag] = &Flag::with_variables(ETCDCTL, [Flag::switch("hex", "false", "Print the ids in JSON and in fields as hexadecimal.")]);

const PEER_URLS: Flag = Flag::value("peer-urls", "", "The member's peer URLs, separated by commas.");

const TITLES: [&str; 6] = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];

#[rustfmt::skip]
pub const GROUP: Command = Command {
    name: "member",
    summary: "List, add, remove, update and promote members.",
    about: "List and change the members, as etcdctl does. MEMBER is a member's hexadecimal id, its name or one of its peer URLs.",
    takes: Takes::Subcommand(&[
        Command {
            name: "member list",
            summary: "List the members.",
            about: "Print each member's id, status, name, peer URLs and client URLs, and whether it is a learner.",
            flags: &[&[
                Flag::value("consistency", "l", "l: linearizable. s: serializable, which needs no quorum and may be stale."),
            ], TABLE_OUTPUT, HEX, connection::FLAGS],
            run: list,
            ..PLAIN
        },
        Command {
            name: "member add",
            synopsis: "NAME --peer-urls URLS [flags]",
            summary: "Add a member.",
            about: "Add a member, and print the settings with which to start it on an empty data directory.\n\
                 A learner serves only Status, serializable reads and snapshots, until `member promote` \
                 makes it a voter.",
            takes: Takes::Operands(&["name"]),
            flags: &[&[
                PEER_URLS,
                Flag::switch("learner", "false", "Add a member that does not vote."),
            ], OUTPUT, HEX, connection::FLAGS],
            run: add,
        },
        Command {
            name: "member remove",
            synopsis: "MEMBER [flags]",
            summary: "Remove a member for good.",
            about: "Remove the member that has this hexadecimal id, name or peer URL.\n\
                    A member that responds is removed only by its id, which the refusal prints. \
                    A replacement has the same name and peer URL, so a repeated command would otherwise remove it too.\n\
                 A frozen member can count as responding if the endpoint runs etcd or serves no status \
                 report. A member that has never started has no name, so give its peer URL.",
            takes: Takes::Operands(&["member"]),
            flags: &[OUTPUT, HEX, connection::FLAGS],
            run: remove,
        },
        Command {
            name: "member update",
            synopsis: "MEMBER --peer-urls URLS [flags]",
            summary: "Change a member's peer URLs.",
            about: "Set the peer URLs of the member that has this hexadecimal id, name or peer URL.",
            takes: Takes::Operands(&["member"]),
            flags: &[&[PEER_URLS], OUTPUT, HEX, connection::FLAGS],
            run: update,
        },
        Command {
            name: "member promote",
            synopsis: "MEMBER [flags]",
            summary: "Make a learner a voter.",
            about: "Promote the learner that has this hexadecimal id, name or peer URL. That fails until it has caught up.",
            takes: Takes::Operands(&["member"]),
            flags: &[OUTPUT, HEX, connection::FLAGS],
            run: promote,
        },
    ]),
    ..super::GROUP
};

fn list(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::with_table(arguments, output)?;
    let ids = Ids::of(arguments)?;
    let request =
        pb::MemberListRequest { linearizable: arguments.choice("consistency", &["l", "s"])? == "l" };
    let response =
        read(arguments, async |client| client.cluster().member_list(client.request(request)).await)?;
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

fn add(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(arguments, output)?;
    let ids = Ids::of(arguments)?;
    let name = &arguments.operands[0];
    let urls = peer_urls(arguments)?;
    let request = pb::MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: arguments.is_set("learner")? };
    let response =
        change(arguments, async |client| client.cluster().member_add(client.request(request)).await)?;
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
        ("NAME", name.as_str()),
        ("INITIAL_CLUSTER", &cluster.collect::<Vec<_>>().join(",")),
        ("INITIAL_ADVERTISE_PEER_URLS", &urls.join(",")),
        ("INITIAL_CLUSTER_STATE", "existing"),
    ]
    .iter()
    .try_for_each(|(setting, value)| printer.line(format!("ETCD_{setting}={}", go_quoted(value.as_bytes()))))
}

fn remove(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(arguments, output)?;
    let ids = Ids::of(arguments)?;
    let word = &arguments.operands[0];
    let (id, response) = with_session(arguments, async |session| {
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

fn update(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(arguments, output)?;
    let ids = Ids::of(arguments)?;
    let peer_ur_ls = peer_urls(arguments)?;
    let (id, response) = with_session(arguments, async |session| {
        let id = Roster::read(session).await?.find(&arguments.operands[0])?.id;
        let request = pb::MemberUpdateRequest { id, peer_ur_ls };
        let updating =
            session.change(async |client| client.cluster().member_update(client.request(request)).await);
        Ok((id, updating.await?))
    })?;
    let json = ids.response(response.header, None, &response.members);
    printer.result([outcome(id, "updated in", response.header)], &json)
}

fn promote(arguments: &Arguments, output: &mut dyn Write) -> Result<(), CommandError> {
    let mut printer = Printer::new(arguments, output)?;
    let ids = Ids::of(arguments)?;
    let (id, response) = with_session(arguments, async |session| {
        let id = Roster::read(session).await?.find(&arguments.operands[0])?.id;
        let request = pb::MemberPromoteRequest { id };
        let promoting =
            session.change(async |client| client.cluster().member_promote(client.request(request)).await);
        Ok((id, promoting.await?))
    })?;
    let json = ids.response(response.header, None, &response.members);
    printer.result([outcome(id, "promoted in", response.header)], &json)
}

fn peer_urls(arguments: &Arguments) -> Result<Vec<String>, CommandError> {
    arguments.required("peer-urls", |urls| anyhow::Ok(urls.split(',').map(str::to_owned).collect()))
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
    fn of(arguments: &Arguments) -> Result<Self, CommandError> {
        Ok(if arguments.is_set("hex")? { Self::Hexadecimal } else { Self::Numbers })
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
