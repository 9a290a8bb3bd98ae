//! [`Run`]: drives one command from its plan to its final report.
//!
//! 1. Predict the steps, check them, and print them as the plan.
//! 2. Ask for confirmation, and lock the machines against other runs.
//! 3. Write the command's changes to the cluster directory.
//! 4. Observe, decide and act until nothing is left to do. The [parent module](super) has an example.
//! 5. Undo temporary changes if the run failed, run `kelson doctor`, and report what still differs.
//!
//! The loop does not replay the plan. It decides each step from a new observation, so it reacts to a member
//! that fails in the meantime.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use kelson_commands::common::output::{CommandError, print, say};
use kelson_shared::base::key_text::printable;

use super::act::{Cluster, StepError};
use super::decide::{decide, undo};
use super::desired::Scope;
use super::desired::record::Record;
use super::forecast::Forecast;
use super::observe::Unreachable;
use super::remote::pause;
use super::world::{Goal, HostState, Intent, Next, Reach, Restarts, RunState, Step, World};
use super::{deployments, ending, notices, peer_access, plan, preflight};
use crate::setup::directory::Directory;

/// How long the plan waits for members that are starting or electing. It then expects that they will serve.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
/// How often the run says that it still waits.
const REMINDER_INTERVAL: Duration = Duration::from_secs(15);
/// How long the cluster may refuse a change of its members.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often in a row a step may succeed without effect.
const REPETITIONS_MAX: usize = 3;
/// How often a run may deploy to one machine.
const DELIVERIES_MAX: usize = 10;

/// Whether a run may change anything.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consent {
    /// `--dry-run`.
    DryRun,
    Ask,
    /// `--yes`.
    Given,
}

/// One command's work on a cluster.
pub(super) struct Run {
    pub cluster: Cluster,
    pub goal: Goal,
    pub run_state: RunState,
    /// Whether the command makes more changes after this plan, as `rotate-ca` does. The run then asks for
    /// confirmation and takes the locks even if the plan is empty.
    pub has_further_stages: bool,
    /// What the user must know before agreeing to the plan.
    pub warnings: Vec<String>,
    /// The size of the snapshot that the run restores.
    pub snapshot_bytes: u64,
    /// The snapshot to restore, if the command has exported or decrypted it. It is kept only once the user
    /// agrees.
    pub snapshot_copy: Option<File>,
}

impl Run {
    pub(super) fn new(cluster: Cluster, goal: Goal) -> Self {
        Self {
            cluster,
            goal,
            run_state: RunState::default(),
            has_further_stages: false,
            warnings: Vec::new(),
            snapshot_bytes: 0,
            snapshot_copy: None,
        }
    }

    /// Makes the run carry out the recovery of `record`, from the point that the record has reached.
    pub(super) fn set_recovery(&mut self, mut record: Record) {
        let world = self.cluster.world();
        record.note_former_data(&world);
        self.run_state = record.run_state(&world);
        self.cluster.record = Some(record);
    }

    /// Applies the changes that are planned in `directory`, and makes the machines match. Nothing changes
    /// before the user agrees.
    pub(super) fn carry_out(mut self, directory: Directory, consent: Consent) -> Result<(), CommandError> {
        match self.begin(directory, consent)? {
            Some(leftovers) => self.conclude(&leftovers),
            None => Ok(()),
        }
    }

    /// Shows the plan, asks for consent, and makes the machines match `directory`. Returns what still differs
    /// from the cluster directory, or `None` after a dry run.
    pub(super) fn begin(
        &mut self,
        mut directory: Directory,
        consent: Consent,
    ) -> Result<Option<Vec<String>>, CommandError> {
        if let Some(announcement) = self.plan_revocations(&mut directory)? {
            self.warnings.push(announcement);
        }
        self.warnings.extend(peer_access::warnings(&self.cluster, &directory));
        let replaces_cas = self.cluster.sites.iter().any(|site| site.scope == Scope::Certificates);
        self.warnings.append(&mut self.cluster.repairs);
        self.warnings.extend(notices::of_directory(
            &directory,
            &self.cluster.layout.quoted_path,
            replaces_cas,
        ));
        let changes_directory = self.cluster.has_own_changes(&directory);
        if changes_directory {
            let note = "This command also changes the cluster directory, so back it up again afterwards.";
            self.warnings.push(note.to_owned());
        }
        let has_work = self.show_plan(consent)? || changes_directory || self.has_further_stages;
        match consent {
            Consent::DryRun => return tell("This was a dry run, and nothing was changed.").map(|()| None),
            Consent::Ask if has_work => ask()?,
            Consent::Ask | Consent::Given => {}
        }
        // The user is not asked to confirm an empty plan. If a step becomes necessary afterwards, the run may
        // therefore take it only with `--yes`.
        let may_act = has_work || consent == Consent::Given;
        if may_act {
            self.lock()?;
            self.record_restore()?;
        }
        // The cluster directory changes first. Otherwise an interruption could leave a new key only on a
        // machine.
        self.cluster.commit(directory)?;
        let mut leftovers = self.converge(may_act)?;
        // A member that has not left yet needs its certificate, so the revocation follows the removal.
        let mut directory = Directory::open(&self.cluster.root)?;
        if may_act && let Some(announcement) = self.plan_revocations(&mut directory)? {
            tell(&format!("==> {announcement}"))?;
            self.cluster.commit(directory)?;
            leftovers = self.take_steps(may_act)?;
        }
        let is_applied = self
            .cluster
            .sites
            .iter()
            .all(|site| (site.intent, site.scope) == (Intent::Keep, Scope::Everything));
        if may_act && is_applied && leftovers.is_empty() && self.cluster.deployments.is_partial() {
            deployments::mark(&self.cluster.root);
        }
        Ok(Some(leftovers))
    }

    /// Plans to revoke the peer certificates of the members that have left, and describes that.
    fn plan_revocations(&mut self, directory: &mut Directory) -> anyhow::Result<Option<String>> {
        let names = peer_access::plan_revocations(&self.cluster, directory)?;
        if names.is_empty() {
            return Ok(None);
        }
        self.cluster.reload(directory)?;
        Ok(Some(format!("Revoke the former peer certificate of {}.", names.join(", "))))
    }

    /// After [`Self::begin`], applies further changes of `directory` under the same consent and the same
    /// locks. Returns what still differs from the cluster directory.
    pub(super) fn apply_next_stage(
        &mut self,
        directory: Directory,
        goal: Goal,
    ) -> Result<Vec<String>, CommandError> {
        self.cluster.reload(&directory)?;
        self.cluster.commit(directory)?;
        self.goal = goal;
        self.run_state = RunState::default();
        self.cluster.refresh();
        let may_act = true;
        self.converge(may_act)
    }

    /// Prints the plan, unless it would end in a refusal. Returns whether it has any step.
    fn show_plan(&mut self, consent: Consent) -> Result<bool, CommandError> {
        // A plan that was made during an election would take healthy members for failed ones.
        if self.goal.restarts != Restarts::CopyOnly {
            self.await_settling();
        }
        let world = self.cluster.world();
        let forecast = Forecast::of(&world, &self.goal, &self.run_state);
        let warnings = match self.check(&world, &forecast) {
            Ok(warnings) => warnings,
            Err(cause) => {
                plan::text(&world, &Forecast::default()).iter().try_for_each(|line| tell(line))?;
                return Err(anyhow!("{cause:#}. Nothing was changed").into());
            }
        };
        let lines =
            [plan::text(&world, &forecast), warnings, notices::of_plan(&self.cluster, &world, &forecast)]
                .concat();
        lines.iter().chain(&self.warnings).try_for_each(|line| tell(line))?;
        tell(if forecast.steps.is_empty() && !self.has_further_stages {
            "There is nothing to change on the hosts."
        } else {
            ""
        })?;
        if consent == Consent::DryRun {
            plan::leftovers(&forecast).iter().try_for_each(|line| tell(line))?;
        }
        Ok(!forecast.steps.is_empty())
    }

    /// Fails if the plan `forecast` would end in a refusal, or if a machine would fail one of its steps.
    /// Returns warnings.
    fn check(&mut self, world: &World, forecast: &Forecast) -> anyhow::Result<Vec<String>> {
        if let Some(cause) = &forecast.refusal {
            bail!("{cause}");
        }
        preflight::check_starts(world, forecast)?;
        preflight::check_space(forecast, &self.goal, self.snapshot_bytes)?;
        let mut warnings = preflight::check_settings(&self.cluster, forecast, &self.goal)?;
        preflight::check_backups(&mut self.cluster, forecast)?;
        warnings.extend(preflight::check_peer_ports(&mut self.cluster, world, forecast)?);
        Ok(warnings)
    }

    /// Takes the lock of each reachable machine, and checks that no other run has changed one since the plan.
    ///
    /// Every run locks in the order of the addresses, so that one of two concurrent runs gets all locks.
    fn lock(&mut self) -> anyhow::Result<()> {
        let world = self.cluster.world();
        let mut sites: Vec<_> = self.cluster.sites.iter_mut().zip(&world.machines).collect();
        sites.sort_by_key(|(site, _)| site.member.address.clone());
        for (site, machine) in sites {
            match &machine.reach {
                Reach::Reachable(_) => site.on_machine(|remote, _| remote.lock())?,
                // The machine gets no lock, so it must stay out of the run even if it becomes free.
                Reach::Foreign(cause) => {
                    site.remote = Err(Unreachable(cause.clone()));
                    site.probes_without_ssh = false;
                }
                // Its member may have come back while the user was reading the plan.
                Reach::Unreachable(_) => site.probes_without_ssh |= self.goal.recovery.is_some(),
            }
        }
        let digests_at_plan: Vec<_> =
            self.cluster.sites.iter().map(|site| site.facts.digests.clone()).collect();
        self.cluster.refresh();
        let changed_site = self
            .cluster
            .sites
            .iter()
            .zip(digests_at_plan)
            .find(|(site, digests)| site.facts.digests != *digests);
        match changed_site {
            Some((site, _)) => Err(anyhow!(
                "the files of {} changed after the plan was made. Run the command again",
                site.member.name
            )),
            None => Ok(()),
        }
    }

    /// Records the parameters of a restore, and keeps its snapshot, so that a repeated command can finish it.
    fn record_restore(&mut self) -> anyhow::Result<()> {
        let Some(record) = self.cluster.record.as_ref().filter(|record| record.restore.is_some()) else {
            return Ok(());
        };
        // The old snapshot is deleted before the record is written, and the new snapshot is stored last.
        // After an interruption, a record without a snapshot makes the restore start over. A record with the
        // wrong snapshot would be trusted.
        if let Some(mut copy) = self.snapshot_copy.take() {
            Record::delete_snapshot(&self.cluster.root)?;
            record.write(&self.cluster.root)?;
            let kept =
                Record::keep_snapshot(&self.cluster.root, |file| Ok(io::copy(&mut copy, file).map(drop)?));
            return kept.map(drop).context("cannot keep the snapshot");
        }
        record.write(&self.cluster.root)
    }

    /// Runs the loop, and then undoes the run's temporary changes. Returns what still differs from the
    /// cluster directory.
    fn converge(&mut self, may_act: bool) -> Result<Vec<String>, CommandError> {
        let before = self.cluster.world();
        self.run_state.note_beginning(&before);
        let outcome = self.take_steps(may_act);
        if outcome.is_ok() {
            self.cluster.deployments.note_end(&self.cluster.sites);
        }
        self.cluster.save_deployments();
        // A failure to undo is only printed, so that the command's error stays the run's own failure.
        if let Err(cause) = self.undo_temporary_changes(&before, outcome.is_err()) {
            say(&format!("kelson cluster: {}\n", printable(&cause.to_string())));
        }
        outcome
    }

    /// Rolls back this run's temporary changes. `before` is the cluster's state when the run started, and
    /// `has_failed` says that the run ended early.
    fn undo_temporary_changes(&mut self, before: &World, has_failed: bool) -> Result<(), CommandError> {
        if has_failed {
            self.cluster.refresh();
        }
        let world = self.cluster.world();
        let restarts = match has_failed {
            true => undo::restarts(before, &world, &self.goal, &self.run_state),
            false => Vec::new(),
        };
        let halts = undo::halts(before, &world, &self.goal, &self.run_state);
        for step in restarts.iter().chain(&halts) {
            tell(&format!("==> Undo: {}", plan::describe(step, &world).unwrap_or_default()))?;
            self.cluster.act(step, &world, &self.goal, &mut self.run_state).map_err(anyhow::Error::from)?;
        }
        if !restarts.is_empty() {
            Record::delete(&self.cluster.root)?;
            self.cluster.refresh();
            self.await_settling();
        }
        let variables = ending::revert_failed_settings(&self.cluster, &self.run_state, has_failed)?;
        variables.iter().try_for_each(|variable| {
            tell(&format!("==> Undo: Reset {variable} in the cluster directory to the hosts' value."))
        })
    }

    /// Waits for some time while members are starting or electing.
    fn await_settling(&mut self) {
        let deadline = self.cluster.now() + SETTLE_TIMEOUT;
        while self.cluster.world().hosts().any(HostState::is_in_transition) && self.cluster.now() < deadline {
            pause();
            self.cluster.refresh();
        }
    }

    /// Observes, decides and acts until nothing is left to do. Returns what still differs from the cluster
    /// directory.
    fn take_steps(&mut self, may_act: bool) -> Result<Vec<String>, CommandError> {
        let mut last_decision = LastDecision::default();
        loop {
            let world = self.cluster.world();
            let now = self.cluster.now();
            let next = decide(&world, &self.goal, &self.run_state);
            let is_new = last_decision.observe(&next, now);
            match next {
                Next::Done(leftovers) => return Ok(leftovers),
                Next::Refuse(cause) => return Err(anyhow!(cause).into()),
                Next::Wait(what) => {
                    if is_new || last_decision.is_reminder_due(now) {
                        tell(&format!("Waiting for {what}{}.", last_decision.duration_text(now)))?;
                    }
                    pause();
                }
                Next::Do(_) if !may_act => {
                    return Err(anyhow!(
                        "the cluster changed after the plan was made. Run the command again"
                    )
                    .into());
                }
                Next::Do(step) => self.take_step(&step, &world, is_new, &mut last_decision)?,
            }
            self.cluster.refresh();
        }
    }

    /// Carries out `step`, and announces it if it `is_new`. The loop retries a step that the cluster refuses.
    fn take_step(
        &mut self,
        step: &Step,
        world: &World,
        is_new: bool,
        last_decision: &mut LastDecision,
    ) -> Result<(), CommandError> {
        let description = plan::describe(step, world);
        if let Some(description) = description.as_ref()
            && is_new
        {
            tell(&format!("==> {description}"))?;
        }
        let step_error =
            |cause: &str| anyhow!("{cause}. Correct the cause, and run the command again").into();
        match self.cluster.act(step, world, &self.goal, &mut self.run_state) {
            Ok(_) if !last_decision.record_success(step) => Err(step_error(&format!(
                "this step has no effect: {}",
                description.unwrap_or(format!("{step:?}")).trim_end_matches('.')
            ))),
            Ok(lines) => lines.iter().try_for_each(|line| tell(&format!("    {line}"))),
            Err(StepError::NotYet(_)) if self.cluster.now() < last_decision.since + REFUSAL_TIMEOUT => {
                pause();
                Ok(())
            }
            Err(error) => Err(step_error(&error.to_string())),
        }
    }

    /// Prints the findings of `kelson doctor`, and the `leftovers` that the run could not repair. Only
    /// leftovers make the command fail.
    pub(super) fn conclude(&mut self, leftovers: &[String]) -> Result<(), CommandError> {
        let world = self.cluster.world();
        if self.goal.restarts != Restarts::CopyOnly && world.hosts().any(HostState::is_serving) {
            // The record of a recovery is deleted only now that a member is healthy. Until then, a repeated
            // command needs the record to resume the recovery instead of starting over.
            Record::delete(&self.cluster.root)?;
            ending::await_renewed_certificates(&mut self.cluster, &self.run_state);
            ending::call_doctor(&self.cluster, &world)?;
        }
        for machine in &world.machines {
            if let (Intent::Leave, Reach::Unreachable(_)) = (machine.intent, &machine.reach) {
                let name = &machine.name;
                tell(&match world.has_static_pods {
                    true => format!(
                        "Unless you have done so, run 'kubeadm reset' on {name} before you use that node again."
                    ),
                    false => format!(
                        "The previous host of {name} was unreachable. If it comes back online, stop its service."
                    ),
                })?;
            }
        }
        for leftover in leftovers {
            say(&format!("kelson cluster: {}\n", printable(leftover)));
        }
        if leftovers.is_empty() { Ok(()) } else { Err(CommandError::Reported) }
    }
}

/// The loop's latest decision, and for how long it has been the same.
#[derive(Default)]
struct LastDecision {
    next: Option<Next>,
    since: Duration,
    /// When the decision was last printed.
    reported_at: Duration,
    /// How often its step has succeeded.
    successes: usize,
    /// How often the run has deployed to each machine, under this decision and all earlier ones.
    deliveries: BTreeMap<usize, usize>,
}

impl LastDecision {
    /// Returns whether `next` differs from the decision before it.
    fn observe(&mut self, next: &Next, now: Duration) -> bool {
        let is_new = self.next.as_ref() != Some(next);
        if is_new {
            *self = Self {
                next: Some(next.clone()),
                since: now,
                reported_at: now,
                successes: 0,
                deliveries: std::mem::take(&mut self.deliveries),
            };
        }
        is_new
    }

    /// Counts a success of `step`, and returns whether the run may go on. Without a limit, a machine that
    /// undoes each change would keep the run going forever. Two such machines take turns, so counting only
    /// the repetitions in a row is not enough.
    fn record_success(&mut self, step: &Step) -> bool {
        self.successes += 1;
        if let Step::Deliver(machine) = step {
            *self.deliveries.entry(*machine).or_default() += 1;
        }
        self.successes <= REPETITIONS_MAX && self.deliveries.values().all(|count| *count <= DELIVERIES_MAX)
    }

    fn is_reminder_due(&mut self, now: Duration) -> bool {
        let is_due = now >= self.reported_at + REMINDER_INTERVAL;
        if is_due {
            self.reported_at = now;
        }
        is_due
    }

    fn duration_text(&self, now: Duration) -> String {
        match (now - self.since).as_secs() {
            0 => String::new(),
            seconds => format!(", for {seconds} s so far"),
        }
    }
}

/// Prints `text`, which may quote a machine or a member.
pub(super) fn tell(text: &str) -> Result<(), CommandError> {
    Ok(print(&format!("{}\n", printable(text)))?)
}

/// Fails unless the user agrees.
pub(super) fn ask() -> Result<(), CommandError> {
    if !io::stdin().is_terminal() {
        return Err(anyhow!(
            "nothing was changed, because there is no terminal to ask for confirmation. Pass --yes"
        )
        .into());
    }
    say("Continue? [y/N] ");
    let mut answer = String::new();
    io::stdin().lock().take(1024).read_line(&mut answer)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(anyhow!("nothing was changed").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 100 deliveries, which go to `machines` in turn, a run takes before it gives up.
    fn deliveries_in_turn(machines: usize) -> usize {
        let mut last_decision = LastDecision::default();
        let goes_on = |step: &Step| {
            last_decision.observe(&Next::Do(step.clone()), Duration::ZERO);
            last_decision.record_success(step)
        };
        let steps = (0..100).map(|number| Step::Deliver(number % machines));
        steps.take_while(goes_on).count()
    }

    #[test]
    fn a_run_ends_if_machines_keep_undoing_its_deliveries() {
        assert_eq!(deliveries_in_turn(1), REPETITIONS_MAX);
        assert_eq!(deliveries_in_turn(2), 2 * DELIVERIES_MAX);
        assert_eq!(deliveries_in_turn(20), 100);
    }
}
