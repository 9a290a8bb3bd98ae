//! Keeps a shadow running: resumes or makes a copy, waits for etcd, and ends at a difference. All calls
//! block.

use std::time::Duration;

use kelson_migration::replay::Replay;
use kelson_migration::shadow_dir::{ShadowDir, State};
use kelson_storage::error::Fault;
use kelson_storage::etcd::wal::Follower;

use super::client::Etcd;
use super::copy::{self, LEASE_TTL_MIN};
use super::follow::Shadow;
use super::metrics::{Metrics, Phase};
use super::options::Options;
use super::outcome::{Interruption, say, warn};
use crate::common::output::CommandError;

/// Pause before etcd is called again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Number of copies in a row that may fail their first comparison. A snapshot of etcd 3.5.1 can lack its last
/// entry.
const COPIES_MAX: u32 = 3;

/// Longest pause before another copy. It doubles with each that was never found equal, since a snapshot
/// burdens etcd.
const COPY_PAUSE_MAX: Duration = Duration::from_secs(300);

struct Supervisor<'a> {
    options: &'a Options,
    directory: &'a ShadowDir,
    metrics: &'a Metrics,
    etcd: Etcd,
    shadow: Option<Shadow<'a>>,
    /// Number of copies that were begun since one was last found equal.
    copies: u32,
    /// Carries [`Shadow::has_guessed_wrong`] over to the next copy.
    has_guessed_wrong: bool,
}

/// Runs until a signal, which is `Ok`, or until a difference or an error.
pub(super) fn run(options: &Options, etcd: Etcd, metrics: &Metrics) -> Result<(), CommandError> {
    Follower::ids(&options.etcd_wal_dir)?;
    let database = options.etcd_database();
    std::fs::File::open(&database).map_err(|error| Fault::io("open", &database, error))?;
    let directory = &ShadowDir::new(&options.data_dir);
    directory.create(&[&options.etcd_data_dir, &options.etcd_wal_dir])?;
    let taken = || format!("another shadow uses {}", options.data_dir.display());
    let _lock = directory.try_lock()?.ok_or_else(taken)?;
    let mut supervisor =
        Supervisor { options, directory, metrics, etcd, shadow: None, copies: 0, has_guessed_wrong: false };
    let mut step = supervisor.resume();
    let mut last_cause = String::new();
    loop {
        step = match step {
            Ok(()) => supervisor.follow(),
            Err(Interruption::Signal) => {
                return Ok(supervisor.shadow.map_or(Ok(()), Shadow::close)?);
            }
            Err(Interruption::Fatal(cause)) => return Err(cause.into()),
            // After a first comparison, the operator can repair the credentials without losing the shadow.
            Err(Interruption::Denied(cause)) if metrics.lock().comparisons == 0 => return Err(cause.into()),
            Err(Interruption::Unavailable(cause) | Interruption::Denied(cause)) => {
                let was_waiting =
                    std::mem::replace(&mut metrics.lock().phase, Phase::Waiting) == Phase::Waiting;
                if std::mem::replace(&mut last_cause, cause) != last_cause || !was_waiting {
                    warn(&format!("waiting for etcd: {last_cause}"));
                }
                supervisor.etcd.pause(RETRY_PAUSE)
            }
            Err(Interruption::Stale(why)) => supervisor.discard(&why),
            Err(Interruption::Differs(difference)) => supervisor.handle_difference(difference),
        };
    }
}

impl Supervisor<'_> {
    /// Opens the copy of an earlier run, if there is one.
    fn resume(&mut self) -> Result<(), Interruption> {
        let Some(state) = self.directory.read()? else {
            return Ok(());
        };
        if let Some(difference) = &state.difference {
            return Err(self.differs(difference));
        }
        if !state.is_compared {
            return Ok(());
        }
        let is_sealed = self.directory.seal().is_ok_and(|seal| state.seal == Some(seal));
        let replay = Replay::open(&self.directory.database(), LEASE_TTL_MIN);
        let mut replay = replay.map_err(|fault| Interruption::Stale(fault.to_string()))?;
        replay.digest = if is_sealed { state.digest() } else { None };
        if state.anchor.is_some_and(|anchor| anchor.index > replay.index()) {
            return Err(Interruption::Stale("the copy is older than its state file".to_owned()));
        }
        warn(&format!("resuming at revision {}", replay.reader.revision()));
        self.shadow = Some(Shadow::new((self.options, self.directory, self.metrics), replay, state, 0));
        Ok(())
    }

    /// Connects, makes a copy if there is none, and follows etcd.
    fn follow(&mut self) -> Result<(), Interruption> {
        let ids = Follower::ids(&self.options.etcd_wal_dir)
            .map_err(|fault| Interruption::Unavailable(fault.to_string()))?;
        let status = self.etcd.connect(ids)?;
        let shadow = match &mut self.shadow {
            Some(shadow) => shadow,
            shadow => {
                let backoff = RETRY_PAUSE * (2_u32.saturating_pow(self.copies) - 1);
                self.etcd.pause(backoff.min(COPY_PAUSE_MAX))?;
                self.copies += 1;
                self.metrics.begin_copy();
                let replay = copy::make(&self.etcd, self.directory, status.db_size.cast_unsigned())?;
                self.metrics.lock().phase = Phase::Following;
                let context = (self.options, self.directory, self.metrics);
                shadow.insert(Shadow::new(context, replay, State::new(ids), status.raft_applied_index))
            }
        };
        if shadow.state.ids != ids {
            return Err(Interruption::Stale("the copy is of another member".to_owned()));
        }
        shadow.has_guessed_wrong = self.has_guessed_wrong;
        shadow.follow(&self.etcd, status)
    }

    fn discard(&mut self, why: &str) -> Result<(), Interruption> {
        warn(&format!("copying again: {why}"));
        if self.shadow.take().is_some_and(|shadow| shadow.state.is_compared) {
            self.copies = 0;
        }
        Ok(self.directory.give_up()?)
    }

    /// Makes a new copy if that could explain the difference away. Otherwise records it, so that no adoption
    /// takes the copy.
    fn handle_difference(&mut self, difference: String) -> Result<(), Interruption> {
        let shadow = self.shadow.as_mut().expect("only a copy can differ");
        if shadow.is_in_doubt() {
            self.has_guessed_wrong ^= true;
            return self.discard("etcd has replaced its log, or decides a permission in another way");
        }
        if !shadow.state.is_compared && self.copies < COPIES_MAX {
            return self.discard(&format!("the new copy differs at {difference}"));
        }
        shadow.state.difference = Some(difference.clone());
        self.directory.write(&shadow.state)?;
        Err(self.differs(&difference))
    }

    fn differs(&self, difference: &str) -> Interruption {
        say(&format!("differs from etcd at {difference}"));
        let path = self.options.data_dir.display();
        Interruption::Fatal(format!("do not move this member; delete {path} to start again"))
    }
}
