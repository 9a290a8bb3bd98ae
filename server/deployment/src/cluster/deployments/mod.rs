//! [`Deployments`]: what the machines have recorded as deployed, and what follows from that for a run.
//!
//! A copy of the cluster directory is only a proposal. When it differs from a machine, the cause can be a new
//! edit, an outdated copy, an edit that was rolled back, or an edit on the machine. The record tells these
//! apart. It is kept on the machines, so that a pipeline has nothing to commit.

mod item;
mod record;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kelson_shared::base::escape::hex;

use self::item::{Item, Value};
use self::record::{Mark, Record, Standing};
use self::rules::{Difference, Doubt, Occasion, Verdict};
use super::desired::Scope;
use super::observe::{Held, ReadsFacts, Site, set_flag};
use super::world::{Data, Intent};
use crate::setup::certificate::Certificate;
use crate::setup::peer_list;
use crate::setup::trust_log::{Change, Log};

/// The file of a copy of the cluster directory that is known not to be older than the record.
const COPY_MARK: &str = ".recorded";

/// Whether the cluster directory at `root` has the [`COPY_MARK`].
pub(super) fn is_marked(root: &Path) -> bool {
    root.join(COPY_MARK).exists()
}

/// Notes that the cluster directory at `root` has just matched the machines.
pub(super) fn mark(root: &Path) {
    // A checkout may be read-only. Without the file, a rescue is only more careful.
    let _ = std::fs::File::create_new(root.join(COPY_MARK));
}

/// What the command line and the cluster directory say about the directory's values.
#[derive(Clone, Copy, Default)]
pub(super) struct Claims {
    /// `--allow-revert`.
    pub allows_revert: bool,
    /// Whether the command is `recover` or `restore`.
    pub is_recovery: bool,
    /// See [`is_marked`].
    pub is_marked: bool,
}

/// The record as one run knows it. Each method takes the run's sites, always in the same order.
pub(super) struct Deployments {
    pub claims: Claims,
    record: Record,
    /// The items of each site that a command has changed on purpose. The set only grows, because the evidence
    /// ends with the delivery.
    meant: BTreeMap<usize, BTreeSet<Item>>,
    /// Whether a value without a line is a new edit, as judged at the first observation.
    trusts_copy: Option<bool>,
}

impl Deployments {
    pub(super) fn new(claims: Claims) -> Self {
        Self { claims, record: Record::default(), meant: BTreeMap::new(), trusts_copy: None }
    }

    /// Returns the file that each machine should have.
    pub(super) fn text(&self) -> String {
        self.record.text()
    }

    /// Whether a copy of the cluster directory needs a [`mark`].
    pub(super) fn is_partial(&self) -> bool {
        self.record.is_partial()
    }

    /// Returns the serial numbers of `certificate`, and of the others with its key that a machine has had.
    pub(super) fn serials_with_key_of(&self, certificate: &Certificate) -> BTreeSet<Vec<u8>> {
        let own_key = certificate.key_digest();
        let lines = self.record.certificates.iter().filter(|(key, _)| *key == own_key);
        let serials = lines.filter_map(|(_, serial)| data_encoding::HEXLOWER.decode(serial.as_bytes()).ok());
        serials.chain([certificate.serial()]).collect()
    }

    /// Takes a new observation, and tells each site which of the directory's values it does not get.
    /// `directory` is the path of the cluster directory, quoted for a shell.
    pub(super) fn observe<R: ReadsFacts>(&mut self, sites: &mut [Site<R>], directory: &str) {
        let own_sites = || sites.iter().filter(|site| site.is_own());
        own_sites().for_each(|site| self.record.merge(&site.facts.deployments));
        for site in own_sites() {
            self.note_certificate(site.installed_peer_certificate());
            if site.was_installed && site.intent != Intent::Leave {
                self.note_installed(site);
            }
        }
        if self.trusts_copy.is_none() {
            let mut recorded_sites = sites.iter().filter(|site| self.has_lines(site));
            let is_current = recorded_sites.all(|site| self.unsettled(site).is_empty());
            self.trusts_copy = Some(self.claims.is_marked || !self.record.is_partial() || is_current);
        }
        let older_items = sites.iter().flat_map(|site| self.items_older_than_record(site)).collect();
        for index in 0..sites.len() {
            let meant = self.logged_items(sites, index);
            self.meant.entry(index).or_default().extend(meant);
            let held = self.judge(sites, index, &older_items, directory);
            sites[index].hold(held);
        }
    }

    /// Records that the machine of `site` is about to get its delivery.
    pub(super) fn note_delivery<R: ReadsFacts>(&mut self, site: &Site<R>) {
        let name = &site.wanted.name;
        self.note_certificate(site.member.peer_certificate());
        for item in Item::all(&site.member, &site.facts, self.record.items()) {
            let value = item.in_member(&site.member);
            let is_unrecorded = !site.was_installed
                && value.is_some()
                && !self.record.standing(name, &item, &value).is_settled();
            if (value != item.on_machine(&site.facts) || is_unrecorded)
                && !self.record.is_pending(name, &item, &value)
            {
                self.record.push(Mark::Sent, name, &item, &value);
            }
        }
    }

    /// Records that the machine at `index` is about to get its previous files back. The other members' new
    /// values of the same items count as failed too, because the run ends before it tries them.
    pub(super) fn note_rollback<R: ReadsFacts>(&mut self, sites: &[Site<R>], index: usize) {
        // A value that other members run with is to blame only if the delivery had no untried one.
        let is_untried = |(item, value): &(Item, Value)| {
            !self.record.standing(&sites[index].wanted.name, item, value).is_current
        };
        let (untried, proven): (Vec<_>, Vec<_>) =
            self.pending(&sites[index]).into_iter().partition(is_untried);
        for (item, value) in if untried.is_empty() { proven } else { untried } {
            self.record.push(Mark::Failed, &sites[index].wanted.name, &item, &value);
            for site in sites.iter().filter(|site| is_applied(site)) {
                let (name, value) = (&site.wanted.name, item.in_member(&site.wanted));
                let standing = self.record.standing(name, &item, &value);
                let is_trying = self.record.is_pending(name, &item, &value);
                if self.has_lines(site) && !standing.is_current && !standing.has_failed && !is_trying {
                    self.record.push(Mark::Failed, name, &item, &value);
                }
            }
        }
    }

    /// Records the outcome of a run that has nothing left to do.
    ///
    /// A member that is down gets each value that another member runs with. Otherwise an outdated copy could
    /// give the earlier value to its replacement.
    pub(super) fn note_end<R: ReadsFacts>(&mut self, sites: &[Site<R>]) {
        let runs_with = |site: &Site<R>, item: &Item, value: &Value| {
            site.runs_installed_files() && item.on_machine(&site.facts) == *value
        };
        for (index, site) in sites.iter().enumerate() {
            let name = &site.wanted.name;
            if is_applied(site) && self.has_lines(site) {
                let mut values = self.unsettled(site);
                values.retain(|(item, value)| {
                    let is_proven = match site.is_serving() {
                        true => runs_with(site, item, value),
                        false => sites.iter().any(|other| runs_with(other, item, value)),
                    };
                    // Someone may have put an earlier value back on the machine itself.
                    let is_reverted = site.is_serving() && self.record.has_arrived(name, item);
                    is_proven
                        && (is_reverted
                            || self.is_meant(index, item)
                            || !self.record.standing(name, item, value).is_superseded)
                });
                self.record.deploy(
                    if site.is_serving() { Mark::Deployed } else { Mark::Missed },
                    name,
                    &values,
                );
            }
            if sites.iter().all(|other| other.wanted.name != *name || other.intent == Intent::Leave) {
                self.record.remove(name);
            }
        }
    }

    fn note_certificate(&mut self, certificate: Option<Certificate>) {
        let line = certificate.filter(Certificate::is_from_kelsons_ca);
        let line = line.map(|certificate| (certificate.key_digest(), hex(&certificate.serial())));
        self.record.certificates.extend(line);
    }

    /// Records what the machine of `site` shows: the values of a member without lines, and the success of
    /// those that were sent.
    fn note_installed<R: ReadsFacts>(&mut self, site: &Site<R>) {
        let name = &site.wanted.name;
        // The settings that a removed member has left are not those of the member that `add` creates.
        let is_leftover =
            site.intent == Intent::Join && !self.claims.is_recovery && site.facts.data == Data::None;
        let is_first = !self.record.has_member(name);
        if is_first && is_leftover {
            return;
        }
        for item in self.items(site) {
            // A run sees only the files that its copy of the directory has.
            let is_unseen_file = matches!(item, Item::File(_)) && !self.record.has_item(name, &item);
            let value = item.on_machine(&site.facts);
            if (is_first || is_unseen_file) && value.is_some() {
                let mark = if is_first { Mark::Found } else { Mark::Deployed };
                self.record.push(mark, name, &item, &value);
            }
        }
        if site.runs_installed_files() {
            let values = self.pending(site);
            self.record.deploy(Mark::Deployed, name, &values);
        }
    }

    fn has_lines<R>(&self, site: &Site<R>) -> bool {
        site.intent != Intent::Leave && self.record.has_member(&site.wanted.name)
    }

    fn items<R>(&self, site: &Site<R>) -> BTreeSet<Item> {
        Item::all(&site.wanted, &site.facts, self.record.items())
    }

    /// Returns the machine's values that were sent, and have had no outcome yet.
    fn pending<R>(&self, site: &Site<R>) -> Vec<(Item, Value)> {
        let values = self.items(site).into_iter().map(|item| (item.clone(), item.on_machine(&site.facts)));
        values.filter(|(item, value)| self.record.is_pending(&site.wanted.name, item, value)).collect()
    }

    /// Returns the directory's values that are not the current ones, or that have failed.
    fn unsettled<R>(&self, site: &Site<R>) -> Vec<(Item, Value)> {
        let values = self.items(site).into_iter().map(|item| (item.clone(), item.in_member(&site.wanted)));
        values
            .filter(|(item, value)| !self.record.standing(&site.wanted.name, item, value).is_settled())
            .collect()
    }

    /// Returns the items that a command such as `apply --set` has changed in the directory, and that have not
    /// reached the machine at `index`. For a machine without a log, the other machines' logs count.
    fn logged_items<R: ReadsFacts>(&self, sites: &[Site<R>], index: usize) -> Vec<Item> {
        let site = &sites[index];
        let is_asked = |other: usize| sites[other].is_own() && (other == index || !site.was_installed);
        let logs =
            (0..sites.len()).filter(|other| is_asked(*other)).map(|other| &sites[other].facts.trust_log);
        let undelivered = logs.fold(site.wanted.log(), |lines: Log, log| lines.without(log));
        let has_new_address = site.has_moved
            || undelivered
                .changes()
                .any(|change| matches!(change, Change::Member { name, .. } if name == site.wanted.name));
        let mut items = self.items(site);
        items.retain(|item| {
            has_new_address && matches!(item, Item::Variable(name) if Scope::Address.has_variable(name))
        });
        items.into_iter().chain(undelivered.changes().filter_map(Item::changed_by)).collect()
    }

    /// Returns the items for which the copy of the directory is older than what the record knows.
    ///
    /// A value without a line counts as a new edit. But the record lacks the values from before its beginning
    /// or the first `apply`, those of the variables that commands own, and the outcome of a delivery without
    /// a restart. There, a command's change that the machine has logged and the copy has not shows the age of
    /// the copy.
    fn items_older_than_record<R: ReadsFacts>(&self, site: &Site<R>) -> Vec<Item> {
        if self.claims.allows_revert || !site.is_own() || !site.was_installed || site.intent == Intent::Leave
        {
            return Vec::new();
        }
        let (name, record) = (&site.wanted.name, &self.record);
        let is_older = |item: &Item| {
            let (installed, value) = (item.on_machine(&site.facts), item.in_member(&site.wanted));
            let is_known = record.standing(name, item, &value).is_superseded
                || (record.has_all_values(name, item) && !record.is_pending(name, item, &installed));
            installed != value && !is_known && (value.is_some() || matches!(item, Item::Variable(_)))
        };
        let missed = site.wanted.log().missed(&site.facts.trust_log);
        missed.changes().filter_map(Item::changed_by).filter(is_older).collect()
    }

    fn is_meant(&self, index: usize, item: &Item) -> bool {
        self.claims.allows_revert || self.meant.get(&index).is_some_and(|items| items.contains(item))
    }

    /// Returns the standings of the directory's value of `item`. A member without lines has its settings from
    /// another member, so those of the members with the same value count.
    fn standings<R>(&self, sites: &[Site<R>], index: usize, item: &Item) -> Vec<Standing> {
        let (site, value) = (&sites[index], item.in_member(&sites[index].wanted));
        let models = sites.iter().enumerate().filter(|(other, model)| match self.has_lines(site) {
            true => *other == index,
            false => self.has_lines(model) && item.in_member(&model.wanted) == value,
        });
        models.map(|(_, model)| self.record.standing(&model.wanted.name, item, &value)).collect()
    }

    /// Decides which of the directory's values the machine at `index` does not get. `older_items` are from
    /// [`Self::items_older_than_record`].
    fn judge<R: ReadsFacts>(
        &self,
        sites: &[Site<R>],
        index: usize,
        older_items: &BTreeSet<Item>,
        directory: &str,
    ) -> Held {
        let (site, mut held) = (&sites[index], Held::default());
        if !site.intent.is_managed() || site.remote.is_err() {
            return held;
        }
        let serials =
            site.wanted.peer_certificate().map(|certificate| self.serials_with_key_of(&certificate));
        if serials.iter().flatten().any(|serial| peer_list::has(&site.wanted.files, serial)) {
            held.revocation = Some(format!(
                "the cluster directory has the peer key that was revoked when this member left the cluster, so this copy is outdated. \
                 Run 'kelson cluster pull {directory}', and then run this command again"
            ));
        }
        let mut doubts = BTreeMap::<_, Vec<_>>::new();
        for item in older_items {
            item.hold_in(&mut held);
            doubts.entry(Doubt::MayPredateRecord).or_default().push(item.clone());
        }
        for item in self.items(site).difference(older_items).cloned() {
            let installed = item.on_machine(&site.facts);
            if installed == item.in_member(&site.wanted) && (site.was_installed || site.is_own()) {
                continue;
            }
            let occasion = match site.intent {
                _ if !site.was_installed || !self.has_lines(site) => Occasion::Install,
                Intent::Keep if site.scope == Scope::Everything => Occasion::Apply,
                _ if item.is_lost_file(&site.facts) || !site.may_be_recreated() => Occasion::Install,
                _ if self.claims.is_recovery => Occasion::Recover,
                _ => Occasion::Replace,
            };
            let (name, record) = (&site.wanted.name, &self.record);
            let own = record.standing(name, &item, &installed);
            let is_reverted = own.is_superseded
                && record.has_arrived(name, &item)
                && !record.is_pending(name, &item, &installed);
            let is_edited_on_machine = own == Standing::default() || is_reverted;
            let verdicts = self.standings(sites, index, &item).into_iter().map(|standing| {
                let difference = Difference {
                    standing,
                    is_meant: self.is_meant(index, &item),
                    may_predate_record: standing == Standing::default() && self.trusts_copy == Some(false),
                    is_edited_on_machine,
                    is_place: item.is_place(),
                };
                rules::verdict(occasion, difference)
            });
            let is_overruled =
                |verdict: &Verdict| self.claims.allows_revert && matches!(verdict, Verdict::Refuse(_));
            let Some(verdict) =
                verdicts.filter(|verdict| !is_overruled(verdict)).find(|verdict| *verdict != Verdict::Deploy)
            else {
                continue;
            };
            item.hold_in(&mut held);
            if let Verdict::Refuse(doubt) = verdict {
                doubts.entry(doubt).or_default().push(item);
            }
        }
        held.refusal =
            doubts.pop_first().map(|(doubt, items)| refusal(sites, index, doubt, &items, directory));
        held
    }
}

/// Whether the run gives the machine of `site` the whole directory, as `apply` does.
fn is_applied<R>(site: &Site<R>) -> bool {
    site.intent == Intent::Keep && site.scope == Scope::Everything
}

/// Returns the refusal to deploy `items` to the machine at `index`.
fn refusal<R>(sites: &[Site<R>], index: usize, doubt: Doubt, items: &[Item], directory: &str) -> String {
    let wanted = &sites[index].wanted;
    let names = items.iter().map(Item::to_string).collect::<Vec<_>>().join(", ");
    let finding = match doubt {
        Doubt::Superseded => {
            "an earlier value than the one that was deployed last, so this copy may be outdated"
        }
        Doubt::MayPredateRecord => "a value that the hosts have not recorded, so this copy may be outdated",
        Doubt::Failed => {
            return format!(
                "the cluster directory's value of {names} was rolled back, because a member failed with that change. Take the edit \
                 back, and run this command again. To deploy it anyway, add --allow-revert"
            );
        }
    };
    // `--set` gives its value to all members.
    let flag = |item: &Item| {
        let is_shared = (sites.iter()).all(|site| {
            site.intent == Intent::Leave || item.in_member(&site.wanted) == item.in_member(wanted)
        });
        match item {
            Item::Variable(name) if is_shared && !item.is_place() => {
                Some(set_flag(name, wanted.variables.get(name).map_or("", String::as_str)))
            }
            _ => None,
        }
    };
    let alternative = match items.iter().map(flag).collect::<Option<Vec<_>>>() {
        Some(flags) => format!(", or run 'kelson cluster apply {directory} {}'", flags.join(" ")),
        None => ". --set is only for a setting that all members share".to_owned(),
    };
    format!(
        "for {names}, the cluster directory has {finding}. To keep what is deployed, run 'kelson cluster pull {directory}' or use a \
         newer copy, and then run this command again. If the directory is right, as after git revert, add --allow-revert{alternative}"
    )
}
