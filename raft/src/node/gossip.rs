//! The task that stays in contact with every peer. It starts the keepers of the standing connections,
//! exchanges incarnation and health reports, and lets this member take part in Raft once it has heard its
//! peers.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kelson_proto::peer;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::contact::ContactLog;
use crate::codec::invalid;
use crate::health::EXCHANGE_EVERY;
use crate::network::connection::PeerContext;
use crate::network::frame::Kind;
use crate::network::keeper::Keeper;
use crate::network::session::{Session, ended};
use crate::runtime::executor::Tasks;
use crate::server_watch::ServerWatch;
use crate::type_config::StoredMembership;

/// Keeps this member and its peers informed of each other.
pub(crate) struct Gossip {
    pub(crate) context: Arc<PeerContext>,
    pub(crate) server: ServerWatch,
    pub(crate) tasks: Tasks,
    pub(crate) election_timeout: Duration,
}

impl Gossip {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        tokio::join!(biased; self.follow_membership(), self.admit());
    }

    /// Runs the tasks of each peer, as peers are added and removed.
    async fn follow_membership(&self) {
        let directory = &self.context.directory;
        let (mut server, mut heard) = (self.server.clone(), directory.watch_heard());
        let mut running = BTreeMap::<u64, Vec<AbortHandle>>::new();
        let mut followed = None;
        loop {
            server.borrow_and_update();
            heard.mark_unchanged();
            let members = directory.members();
            // Most wake-ups are for a message from the leader or a new vote, and leave the peers as they are.
            if followed.as_ref() != Some(&members) {
                self.match_tasks_to(&members, &mut running);
                followed = Some(members);
            }
            tokio::select! {
                biased;
                changed = server.changed() => if changed.is_err() { return },
                _ = heard.changed() => {}
            }
        }
    }

    /// Stops the `running` tasks of the peers that are not in `members`, and starts those of the new peers.
    fn match_tasks_to(&self, members: &StoredMembership, running: &mut BTreeMap<u64, Vec<AbortHandle>>) {
        let directory = &self.context.directory;
        running.retain(|id, tasks| {
            let stays = members.get_node(id).is_some();
            if !stays {
                tasks.iter().for_each(AbortHandle::abort);
                directory.disconnected(*id);
                directory.statuses.discard(*id);
                self.context.health.forget(*id);
            }
            stays
        });
        let others = || members.nodes().filter(|(id, _)| **id != self.context.id);
        if members.nodes().next().is_some() {
            let urls = others().flat_map(|(_, node)| node.urls.iter().cloned());
            self.context.amnesia.set_peer_urls(urls.collect());
        }
        for (&id, _) in others() {
            running.entry(id).or_insert_with(|| self.connect(id));
        }
    }

    /// Starts the keepers of the links to `peer`, and the exchange of reports.
    fn connect(&self, peer: u64) -> Vec<AbortHandle> {
        let mut tasks = Vec::new();
        for (purpose, link) in self.context.links.to(peer).all() {
            let mut log = ContactLog::new(self.context.clone(), peer, purpose);
            let keeper = Keeper::new(self.context.clone(), peer, purpose, link.clone(), move |event| {
                log.record(event)
            });
            tasks.push(self.tasks.spawn(keeper.run()));
        }
        tasks.push(self.tasks.spawn(exchange_reports(self.context.clone(), peer)));
        tasks
    }

    /// Lets this member take part in Raft. One that started empty or was restored must form a quorum with
    /// voters that have no record of it.
    ///
    /// Any one voter may be the only one with a record, so each gets an election timeout to respond first. A
    /// joiner needs as many as a voter would, because it may have been promoted before it lost its data.
    async fn admit(&self) {
        let (guard, directory) = (&self.context.amnesia, &self.context.directory);
        let (mut server, mut heard) = (self.server.clone(), directory.watch_heard());
        let mut contacts = guard.contacts();
        let needs_quorum = !guard.is_admitted();
        let mut deadline = (!needs_quorum).then(|| Instant::now() + self.election_timeout);
        while !guard.is_admitted() || !guard.has_heard() {
            server.borrow_and_update();
            heard.mark_unchanged();
            // openraft reports the membership shortly after it starts, and a joiner hears it from a peer.
            let voters: Vec<u64> = directory.members().voter_ids().collect();
            if !voters.is_empty()
                || deadline.is_some_and(|deadline| !needs_quorum && Instant::now() >= deadline)
            {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + self.election_timeout);
                let others: Vec<&u64> = voters.iter().filter(|id| **id != self.context.id).collect();
                let tried = contacts.borrow_and_update();
                let cleared = others.iter().filter(|id| tried.get(id) == Some(&true)).count();
                let has_waited = others.iter().all(|id| tried.contains_key(id)) || Instant::now() >= deadline;
                if has_waited && (!needs_quorum || cleared >= others.len().div_ceil(2)) {
                    return guard.admit();
                }
            }
            let wake = deadline.filter(|deadline| *deadline > Instant::now());
            tokio::select! {
                biased;
                changed = server.changed() => if changed.is_err() { return },
                _ = heard.changed() => {}
                _ = contacts.changed() => {}
                () = tokio::time::sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
            }
        }
    }
}

/// Exchanges reports with `peer` while all standing connections to it work. So both ends see this direction
/// as down if any of them is.
async fn exchange_reports(context: Arc<PeerContext>, peer: u64) {
    let links = context.links.to(peer);
    let mut changes = context.health.changes();
    loop {
        while let Some((_, closed)) = links.all().into_iter().find(|(_, link)| link.session().is_none()) {
            context.health.disconnected(peer);
            closed.wait().await;
        }
        let session = links.reports.wait().await;
        changes.mark_unchanged();
        let urgent = context.directory.bulletin.urgent.notified();
        if let Err(error) = exchange(&context, peer, &session).await {
            tracing::debug!(remote_peer_id = format!("{peer:x}"), %error, "cannot exchange incarnation reports");
            session.close();
        }
        tokio::select! {
            biased;
            () = session.closed() => {}
            () = urgent => {}
            _ = tokio::time::timeout(EXCHANGE_EVERY, changes.changed()) => {}
        }
    }
}

/// Sends this member's reports to `peer`, and returns those of the process at the other end of `session`.
pub(super) async fn request_reports(
    context: &PeerContext,
    peer: u64,
    session: &Session,
) -> io::Result<peer::IncarnationReport> {
    let response = session.request(Kind::IncarnationReport, context.periodic_report_for(peer))?;
    response.await.map_err(|_| ended())?.expect(Kind::IncarnationReport)
}

async fn exchange(context: &PeerContext, peer: u64, session: &Session) -> io::Result<()> {
    let (guard, health, statuses) = (&context.amnesia, &context.health, &context.directory.statuses);
    let (expected, began) = (statuses.applied_anywhere(), Instant::now());
    let report = request_reports(context, peer, session).await?;
    health.responded(peer, report.health.clone().unwrap_or_default(), began.elapsed());
    context.directory.note_history(report.history);
    let exchange = context.response_of(peer, &report, report.history, began);
    let met = guard.check_peer_again(exchange, health.election_timeout / 10);
    met.await.map_err(invalid)?;
    statuses.record(peer, &report, expected);
    context.directory.bulletin.receive(peer, report.bulletin, Some(began));
    Ok(())
}
