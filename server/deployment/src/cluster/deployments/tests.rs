//! A model of machines that hold files, on which several copies of a cluster directory run any command. The
//! observation, the record and the deliveries are the real ones. `decide/tests/` has the order of the steps.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::anyhow;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::item::Item;
use super::record::{Mark, Record};
use super::{Claims, Deployments};
use crate::cluster::desired::{DesiredMember, Layout, Scope};
use crate::cluster::observe::{self, ReadsFacts, Site};
use crate::cluster::remote::facts::Facts;
use crate::cluster::world::{Data, Identity, Intent};
use crate::setup::digest::sha256_hex;
use crate::setup::directory::{Directory, MEMBER_SETTINGS};
use crate::setup::environment::set_in;
use crate::setup::settings::{Files, Unit, variables_in};
use crate::setup::testing;
use crate::setup::trust_log::{self, Change, Log};

const SEEDS: u64 = if cfg!(feature = "slow-tests") { 80 } else { 6 };
const ACTIONS_PER_SEED: usize = 14;
const MEMBERS: usize = 3;

/// The items that the operators edit: two variables and a file.
const ITEMS: [&str; 3] = ["FIRST", "SECOND", "extra"];

/// A member exits with a value that begins so.
const BAD: &str = "bad";

fn value_in(files: &Files, item: &str) -> String {
    match item {
        "extra" => files.get(item).map(|contents| String::from_utf8_lossy(contents).into_owned()),
        _ => variables_in(files).remove(item),
    }
    .unwrap_or_default()
}

fn set(files: &mut Files, item: &str, value: &str) {
    match item {
        "extra" => drop(files.insert(item.to_owned(), value.into())),
        _ => set_in(files, item, Some(value)).unwrap(),
    }
}

#[derive(Clone, Default)]
struct Machine {
    is_off: bool,
    has_data: bool,
    files: Files,
    /// The files with which the member runs.
    running: Option<Files>,
    record: String,
}

impl Machine {
    fn start(&mut self) -> bool {
        let is_sound = ITEMS.iter().all(|item| !value_in(&self.files, item).starts_with(BAD));
        self.running = (is_sound && self.has_data).then(|| self.files.clone());
        is_sound
    }
}

impl ReadsFacts for Rc<RefCell<Machine>> {
    fn read_facts(&mut self, _: &DesiredMember, wanted: &DesiredMember) -> anyhow::Result<Facts> {
        let Machine { has_data, files, running, record, .. } = &*self.borrow();
        let file = |path: &str| files.get(path).cloned().unwrap_or_default();
        let digests = files.iter().filter(|(path, _)| wanted.files.contains_key(*path));
        Ok(Facts {
            is_running: running.is_some(),
            environment: running.as_ref().map(variables_in),
            is_stale: running.as_ref().is_some_and(|running| running.get("extra") != files.get("extra")),
            settings: files.contains_key(MEMBER_SETTINGS).then(|| variables_in(files)),
            settings_file: file(MEMBER_SETTINGS),
            flattened: variables_in(files),
            keys: file("data.keys"),
            trust_log: Log::parse(&file(trust_log::FILE)),
            deployments: record.clone(),
            digests: digests.map(|(path, contents)| (path.clone(), sha256_hex(contents))).collect(),
            data: if *has_data { Data::Of(Identity::default()) } else { Data::None },
            ..Facts::default()
        })
    }
}

/// A copy of the cluster directory: the files of each member.
type Copy = Vec<Files>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Apply,
    Replace(usize),
    Restore,
    /// A command that deploys no setting.
    Restart,
}

#[derive(Debug, PartialEq, Eq)]
enum Ending {
    Done,
    RolledBack,
    Refused(String),
}

struct Lab {
    members: Vec<DesiredMember>,
    machines: Vec<Rc<RefCell<Machine>>>,
}

struct Run {
    sites: Vec<Site<Rc<RefCell<Machine>>>>,
    deployments: Deployments,
}

impl Run {
    fn refresh(&mut self) {
        self.sites.iter_mut().for_each(Site::refresh_model);
        self.deployments.observe(&mut self.sites, "DIR");
    }

    fn save(&self) {
        for machine in self.sites.iter().filter_map(|site| site.remote.as_ref().ok()) {
            machine.borrow_mut().record = self.deployments.text();
        }
    }

    fn refusal(&self) -> Option<String> {
        let machines = observe::machines(&self.sites, "DIR", &BTreeSet::new());
        let undone = observe::undone_change(&self.sites, &machines, None);
        undone.or_else(|| machines.iter().find_map(|machine| machine.host()?.obstacle.clone()))
    }
}

impl Lab {
    /// Returns a cluster that runs, and its directory from `kelson init`.
    fn running() -> (Self, Copy) {
        Self::running_with(Copy::clone)
    }

    /// As [`Self::running`], but the first `apply` gets the copy that `change` returns.
    fn running_with(change: impl Fn(&Copy) -> Copy) -> (Self, Copy) {
        let scratch = tempfile::tempdir().unwrap();
        testing::run(scratch.path(), "init m0=10.0.0.1 m1=10.0.0.2 m2=10.0.0.3");
        let directory = Directory::open(scratch.path()).unwrap();
        let members = Layout::read(&directory, Layout::locations(&directory).unwrap()).unwrap().members;
        let copy =
            edited(&members.iter().map(|member| member.files.clone()).collect(), ALL, "extra", "initial");
        let files = Files::from([("peer-ca.crt".to_owned(), copy[0]["peer-ca.crt"].clone())]);
        let machine = RefCell::new(Machine { has_data: true, files, ..Machine::default() });
        let lab = Self { members, machines: (0..MEMBERS).map(|_| Rc::new(machine.clone())).collect() };
        assert_eq!(lab.run(&change(&copy), Command::Apply, PLAIN), Ending::Done);
        (lab, copy)
    }

    fn value(&self, machine: usize, item: &str) -> String {
        value_in(&self.machines[machine].borrow().files, item)
    }

    fn values(&self, item: &str) -> Vec<String> {
        (0..MEMBERS).map(|machine| self.value(machine, item)).collect()
    }

    fn lose_data(&self, machine: usize) {
        let mut machine = self.machines[machine].borrow_mut();
        (machine.has_data, machine.running) = (false, None);
    }

    fn reinstall(&self, machine: usize) {
        *self.machines[machine].borrow_mut() = Machine::default();
    }

    fn run(&self, copy: &Copy, command: Command, claims: Claims) -> Ending {
        let site = |index: usize| {
            let (intent, scope) = match command {
                Command::Apply => (Intent::Keep, Scope::Everything),
                Command::Replace(named) if named == index => (Intent::Replace, Scope::Members),
                Command::Replace(_) => (Intent::Keep, Scope::Members),
                Command::Restore => (Intent::Join, Scope::Members),
                Command::Restart => (Intent::Keep, Scope::Nothing),
            };
            let wanted = self.members[index].with_files(&copy[index], &Unit::default()).unwrap();
            let machine = Rc::clone(&self.machines[index]);
            let is_off = machine.borrow().is_off;
            Site::new(wanted, intent, scope, if is_off { Err(anyhow!("no route")) } else { Ok(machine) })
        };
        let is_recovery = command == Command::Restore;
        let mut run = Run {
            sites: (0..MEMBERS).map(site).collect(),
            deployments: Deployments::new(Claims { is_recovery, ..claims }),
        };
        run.refresh();
        if is_recovery {
            run.sites.iter_mut().for_each(Site::expect_restore);
        }
        if let Some(refusal) = run.refusal() {
            return Ending::Refused(refusal);
        }
        for index in (0..MEMBERS).filter(|index| !self.machines[*index].borrow().is_off) {
            assert_eq!(run.refusal(), None, "a refusal comes before the first change");
            let former = self.machines[index].borrow().files.clone();
            run.deployments.note_delivery(&run.sites[index]);
            run.save();
            let mut machine = self.machines[index].borrow_mut();
            machine.files.extend(run.sites[index].delivery().files);
            let can_roll_back = machine.has_data && command == Command::Apply;
            machine.has_data |= run.sites[index].intent != Intent::Keep;
            let needs_rollback = !machine.start() && can_roll_back;
            drop(machine);
            run.refresh();
            if needs_rollback {
                run.deployments.note_rollback(&run.sites, index);
                run.save();
                let mut machine = self.machines[index].borrow_mut();
                machine.files = former;
                machine.start();
                return Ending::RolledBack;
            }
        }
        run.deployments.note_end(&run.sites);
        run.save();
        Ending::Done
    }
}

fn edited(copy: &Copy, members: &[usize], item: &str, value: &str) -> Copy {
    let mut copy = copy.clone();
    members.iter().for_each(|member| set(&mut copy[*member], item, value));
    copy
}

/// Returns `copy` after a command such as `apply --set` has given `item` its `value`.
fn commanded(copy: &Copy, item: &str, value: &str) -> Copy {
    let change =
        if item == "extra" { Change::Replaced { file: item } } else { Change::Set { variable: item } };
    let (mut copy, line) = (edited(copy, ALL, item, value), change.line().unwrap() + "\n");
    copy.iter_mut()
        .for_each(|files| files.entry(trust_log::FILE.to_owned()).or_default().extend(line.bytes()));
    copy
}

const ALL: &[usize] = &[0, 1, 2];
const PLAIN: Claims = Claims { allows_revert: false, is_recovery: false, is_marked: false };
const REVERT: Claims = Claims { allows_revert: true, ..PLAIN };

/// Each edit has a value that no earlier edit had, so a higher number is a later value. One operator edits
/// the newest copy, and anybody may run a command from an earlier one.
#[test]
fn no_command_returns_to_an_earlier_or_failed_value_and_the_newest_copy_is_never_refused() {
    let (mut refusals, mut rollbacks, mut rescues) = (0, 0, 0);
    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let (lab, mut newest) = Lab::running();
        let mut copies = vec![newest.clone()];
        // For each member and item, the values that it has run with, the oldest first.
        let mut history = BTreeMap::<_, Vec<String>>::new();
        let mut trace = Vec::new();
        // Whether an edit for one member was made while that member was off. A later rollback then blames it
        // too.
        let mut has_untried_edit = false;
        for number in 0..ACTIONS_PER_SEED {
            for (member, item) in (0..MEMBERS).flat_map(|member| ITEMS.map(|item| (member, item))) {
                let running =
                    lab.machines[member].borrow().running.as_ref().map(|files| value_in(files, item));
                history.entry((member, item)).or_default().extend(running);
            }
            // At most one machine is off or lost at a time, so every two runs share a machine.
            let (machine, item) =
                (random.random_range(0..MEMBERS), ITEMS[random.random_range(0..ITEMS.len())]);
            let (mut copy, mut command) =
                (copies[random.random_range(0..copies.len())].clone(), Command::Apply);
            let action = random.random_range(0..9);
            match action {
                0..4 => {
                    let value = format!("{}{number}", if action == 0 { BAD } else { "good" });
                    copy = edited(
                        &newest,
                        if random.random() { ALL } else { std::slice::from_ref(&machine) },
                        item,
                        &value,
                    );
                    lab.machines[machine].borrow_mut().is_off = action == 1;
                    has_untried_edit |=
                        action == 1 && value_in(&copy[(machine + 1) % MEMBERS], item) != value;
                }
                4 => {}
                5 => command = Command::Restore,
                6 => {
                    lab.reinstall(machine);
                    command = Command::Replace(machine);
                }
                _ => {
                    lab.lose_data(machine);
                    command = Command::Replace(machine);
                }
            }
            let before = ITEMS.map(|item| lab.values(item));
            let mut ending = lab.run(&copy, command, PLAIN);
            trace.push(format!("{action} {machine} {item} {command:?} {ending:?}"));
            lab.machines[machine].borrow_mut().is_off = false;
            for (item, before) in ITEMS.into_iter().zip(before) {
                for (member, (before, after)) in before.iter().zip(lab.values(item)).enumerate() {
                    let values = &history[&(member, item)];
                    let is_earlier = values.contains(&after) && values.last() != Some(&after);
                    let is_kept = *before == after || lab.machines[member].borrow().files.is_empty();
                    assert!(is_kept || !is_earlier, "seed {seed}: m{member} returns to {after}: {trace:#?}");
                    assert!(!after.starts_with(BAD), "seed {seed}: m{member} has {after}: {trace:#?}");
                }
            }
            match (&ending, action) {
                (Ending::Refused(refusal), _) => {
                    let is_excused = |refusal: &str| has_untried_edit && refusal.contains("was rolled back");
                    assert!(
                        (copy != newest || is_excused(refusal)) && action >= 4,
                        "seed {seed}: {trace:#?}"
                    );
                    refusals += 1;
                    ending = lab.run(&newest, command, PLAIN);
                    if matches!(&ending, Ending::Refused(refusal) if is_excused(refusal)) {
                        ending = lab.run(&newest, command, REVERT);
                    }
                    assert_eq!(ending, Ending::Done, "seed {seed}: {trace:#?}");
                }
                (Ending::RolledBack, _) => {
                    rollbacks += 1;
                    copies.push(copy);
                }
                (Ending::Done, 0..4) => {
                    copies.push(copy.clone());
                    newest = copy;
                }
                (Ending::Done, _) => rescues += usize::from(command != Command::Apply),
            }
        }
        assert_eq!(lab.run(&newest, Command::Apply, PLAIN), Ending::Done, "seed {seed}: {trace:#?}");
    }
    assert!([refusals, rollbacks, rescues].iter().all(|count| *count >= SEEDS as usize / 2));
}

#[test]
fn a_return_to_an_earlier_value_needs_set_or_the_flag() {
    let (lab, old) = Lab::running();
    let restricted = edited(&old, ALL, "FIRST", "1");
    let with_set = commanded(&old, "FIRST", "");
    for (claims_to_restrict, copy, claims) in [(PLAIN, &old, REVERT), (REVERT, &with_set, PLAIN)] {
        assert_eq!(lab.run(&restricted, Command::Apply, claims_to_restrict), Ending::Done);
        let Ending::Refused(refusal) = lab.run(&old, Command::Apply, PLAIN) else {
            panic!("the restriction is lifted");
        };
        for words in [
            "FIRST",
            "'kelson cluster pull DIR'",
            "--allow-revert",
            "'kelson cluster apply DIR --set FIRST='",
        ] {
            assert!(refusal.contains(words), "{refusal}");
        }
        assert_eq!(lab.run(&old, Command::Restart, PLAIN), Ending::Done);
        lab.machines[2].borrow_mut().is_off = true;
        assert_eq!(lab.run(copy, Command::Apply, claims), Ending::Done);
        // The member that was down has the reverted value too.
        lab.reinstall(2);
        assert_eq!(lab.run(copy, Command::Replace(2), PLAIN), Ending::Done);
        assert_eq!(lab.values("FIRST"), [""; 3]);
    }
}

#[test]
fn no_copy_from_before_the_record_or_the_first_apply_undoes_a_command() {
    let unrecorded = ("ETCD_LISTEN_PEER_URLS", "https://0.0.0.0:2380");
    let changes = [("FIRST", "1"), ("ETCD_COMPACT_NEAR_QUOTA", ""), ("extra", "new"), unrecorded];
    for ((item, value), has_record) in
        changes.into_iter().flat_map(|change| [(change, true), (change, false)])
    {
        let (lab, old) = Lab::running_with(|old| commanded(old, item, value));
        lab.machines.iter().filter(|_| !has_record).for_each(|machine| machine.borrow_mut().record.clear());
        assert_eq!(lab.run(&old, Command::Restart, PLAIN), Ending::Done);
        assert!(
            matches!(lab.run(&old, Command::Apply, PLAIN), Ending::Refused(refusal) if refusal.contains(item))
        );
        // A copy that agrees may lack the line, and the flag goes back on purpose.
        assert_eq!(lab.run(&edited(&old, ALL, item, value), Command::Apply, PLAIN), Ending::Done);
        assert_eq!(lab.run(&old, Command::Apply, REVERT), Ending::Done);
    }
}

#[test]
fn the_record_alone_judges_a_copy_that_lacks_a_later_command() {
    let (lab, old) = Lab::running();
    assert_eq!(lab.run(&commanded(&old, "FIRST", "1"), Command::Apply, PLAIN), Ending::Done);
    assert!(matches!(lab.run(&old, Command::Apply, PLAIN), Ending::Refused(_)));
    lab.lose_data(1);
    assert_eq!(lab.run(&old, Command::Replace(1), PLAIN), Ending::Done);
    assert_eq!(lab.values("FIRST"), ["1"; 3]);
    assert_eq!(lab.run(&edited(&old, ALL, "FIRST", "2"), Command::Apply, PLAIN), Ending::Done);
}

#[test]
fn a_lost_file_comes_only_from_a_copy_that_has_the_newest() {
    let (lab, first) = Lab::running_with(|first| edited(first, ALL, "SECOND", "/etc/kelson/extra"));
    let old = edited(&first, ALL, "SECOND", "/etc/kelson/extra");
    let new = commanded(&old, "extra", "new");
    assert_eq!(lab.run(&new, Command::Apply, PLAIN), Ending::Done);
    lab.machines[0].borrow_mut().files.remove("extra");
    for (copy, expected) in [(&old, ""), (&new, "new")] {
        assert_eq!(lab.run(copy, Command::Restart, PLAIN), Ending::Done);
        assert_eq!(lab.value(0, "extra"), expected);
    }
}

#[test]
fn a_rescue_follows_the_table() {
    for (command, member) in [(Command::Replace(1), 1), (Command::Restore, 1)] {
        let (lab, old) = Lab::running();
        let rescue = |copy: &Copy| {
            lab.lose_data(member);
            lab.run(copy, command, PLAIN)
        };
        let new = edited(&old, ALL, "FIRST", "new");
        assert_eq!(rescue(&new), Ending::Done);
        assert_eq!(lab.value(member, "FIRST"), if command == Command::Restore { "" } else { "new" });

        assert_eq!(lab.run(&new, Command::Apply, PLAIN), Ending::Done);
        set(&mut lab.machines[member].borrow_mut().files, "SECOND", "by hand");
        assert_eq!(rescue(&new), Ending::Done);
        assert_eq!(lab.value(member, "SECOND"), "by hand");

        let moved = edited(&new, &[member], "ETCD_DATA_DIR", "/srv/new");
        assert_eq!(rescue(&moved), Ending::Done);
        assert_eq!(lab.value(member, "ETCD_DATA_DIR"), "/srv/new");
        assert!(matches!(rescue(&new), Ending::Refused(refusal) if refusal.contains("ETCD_DATA_DIR")));
    }
}

#[test]
fn a_revert_on_the_machines_is_kept_and_then_recorded() {
    let (lab, first) = Lab::running();
    let (good, harmful) = (edited(&first, ALL, "FIRST", "1"), edited(&first, ALL, "FIRST", "2"));
    for copy in [&good, &harmful] {
        assert_eq!(lab.run(copy, Command::Apply, PLAIN), Ending::Done);
    }
    for machine in &lab.machines {
        set(&mut machine.borrow_mut().files, "FIRST", "1");
        machine.borrow_mut().start();
    }
    assert_eq!(lab.run(&harmful, Command::Restore, PLAIN), Ending::Done);
    assert_eq!(lab.run(&good, Command::Apply, PLAIN), Ending::Done);
    lab.reinstall(2);
    assert_eq!(lab.run(&good, Command::Replace(2), PLAIN), Ending::Done);
    assert_eq!(lab.values("FIRST"), ["1"; 3]);
}

#[test]
fn a_member_that_has_missed_a_value_has_not_reverted_it() {
    let (lab, first) = Lab::running();
    let (old, new) = (edited(&first, ALL, "FIRST", "1"), edited(&first, ALL, "FIRST", "2"));
    for (copy, is_off) in [(&old, false), (&new, true)] {
        lab.machines[2].borrow_mut().is_off = is_off;
        assert_eq!(lab.run(copy, Command::Apply, PLAIN), Ending::Done);
    }
    lab.machines[2].borrow_mut().is_off = false;
    lab.lose_data(2);
    assert_eq!(lab.run(&new, Command::Replace(2), PLAIN), Ending::Done);
    assert_eq!(lab.values("FIRST"), ["2"; 3]);
}

#[test]
fn a_copy_that_may_be_older_than_the_record_has_no_new_values() {
    let (lab, first) = Lab::running();
    let (old, current) = (edited(&first, ALL, "FIRST", "1"), edited(&first, ALL, "FIRST", "3"));
    assert_eq!(lab.run(&current, Command::Apply, PLAIN), Ending::Done);
    // Release 0.10.0 keeps no record.
    lab.machines.iter().for_each(|machine| machine.borrow_mut().record.clear());
    lab.lose_data(0);
    assert_eq!(lab.run(&old, Command::Replace(0), PLAIN), Ending::Done);
    assert_eq!(lab.value(0, "FIRST"), "3");
    for has_record in [true, false] {
        lab.machines.iter().filter(|_| !has_record).for_each(|machine| machine.borrow_mut().record.clear());
        lab.reinstall(1);
        assert!(matches!(lab.run(&old, Command::Replace(1), PLAIN), Ending::Refused(_)));
        assert_eq!(lab.run(&current, Command::Replace(1), PLAIN), Ending::Done);
    }
    lab.lose_data(0);
    assert_eq!(lab.run(&old, Command::Replace(0), Claims { is_marked: true, ..PLAIN }), Ending::Done);
    assert_eq!(lab.value(0, "FIRST"), "1");
}

#[test]
fn the_first_format_is_read_and_written_unchanged() {
    let text = include_str!("record-1.txt");
    let mut record = Record::default();
    record.merge(text);
    assert_eq!(record.text(), text);
    let standing = |item: Item, value: Option<&str>| {
        let standing = record.standing("m1", &item, &value.map(str::to_owned));
        [standing.is_current, standing.is_superseded, standing.has_failed]
    };
    let quota = || Item::Variable("QUOTA".to_owned());
    assert_eq!(standing(quota(), None), [false, true, false]);
    assert_eq!(standing(quota(), Some("1GiB")), [true, false, false]);
    assert_eq!(standing(quota(), Some("much")), [false, false, true]);
    assert_eq!(standing(Item::File("a b".to_owned()), Some("00")), [true, false, false]);
    assert!(record.is_partial() && !record.has_member("m2"));
}

#[test]
fn failed_attempts_do_not_displace_the_current_value() {
    let (mut record, item) = (Record::default(), Item::Variable("QUOTA".to_owned()));
    record.push(Mark::Deployed, "m1", &item, &Some("good".to_owned()));
    (0..2000).for_each(|_| record.push(Mark::Failed, "m1", &item, &Some(BAD.to_owned())));
    assert!(record.standing("m1", &item, &Some("good".to_owned())).is_current);
    assert_eq!(record.text().lines().count(), 200);
}
