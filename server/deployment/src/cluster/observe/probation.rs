//! [`Probation`]: finds out whether a member that the run has restarted still makes its backups. No I/O.
//!
//! Only the member itself uses a destination as its own user, within its sandbox and with its delivered
//! files. A backup that failed before the run does not count unless the run has changed its destination, so
//! that a bucket which is down blocks no other change.

use std::time::Duration;

use kelson_shared::status::report::Report;

use crate::cluster::desired::destinations::Destinations;
use crate::cluster::world::Backups;

/// How long a new archive must go without an error. Its first base can take much longer.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// How long an error of the archive must last. A member repeats a failed request within seconds.
const FAILING_TIME: Duration = Duration::from_secs(10);

/// What the run knows about one member's backups.
#[derive(Default)]
pub(crate) struct Probation {
    /// The destinations at the first observation.
    pub(super) former: Destinations,
    /// Whether the archive worked then.
    had_archive: bool,
    /// Since when the restarted member has served, with or without an error of the archive.
    since: Option<(Duration, bool)>,
    pub state: Backups,
}

impl Probation {
    /// Takes the first observation: the machine's destinations, and its member's report.
    pub(super) fn new(former: Destinations, report: Option<&Report>) -> Self {
        let archive = report.and_then(|report| report.archive.as_ref());
        Self {
            former,
            had_archive: archive
                .is_some_and(|archive| archive.newest_time_ms.is_some() && archive.error.is_none()),
            ..Self::default()
        }
    }

    /// Notes that the member starts with changed files, and with the destinations `new`.
    pub(crate) fn begin(&mut self, new: Destinations) {
        let keeps_archive = self.had_archive && new.archive.is_some();
        self.since = None;
        self.state = match keeps_archive || new.changed_from(&self.former) != Destinations::default() {
            true => Backups::Unproven,
            false => Backups::Unquestioned,
        };
    }

    pub(super) fn end(&mut self) {
        self.state = Backups::Unquestioned;
    }

    /// Takes the `report` of the serving member, which has the `destinations`.
    pub(crate) fn observe(&mut self, now: Duration, destinations: Destinations, report: &Report) {
        if self.state != Backups::Unproven {
            return;
        }
        let changed = destinations.changed_from(&self.former);
        let archive = report.archive.as_ref().filter(|_| self.had_archive || changed.archive.is_some());
        let error = archive.and_then(|archive| archive.error.as_ref());
        self.since.take_if(|(_, had_error)| *had_error != error.is_some());
        let lasted = now - self.since.get_or_insert((now, error.is_some())).0;
        let lacks_backup = changed.directory.is_some() && report.backup.scheduled_time_ms.is_none();
        let is_archiving =
            archive.is_none_or(|archive| archive.newest_time_ms.is_some() || lasted >= QUIET_TIME);
        self.state = match error {
            Some(error) if lasted >= FAILING_TIME => Backups::Broken(format!("cannot use the archive ({error})")),
            _ if lacks_backup && report.backup.scheduled_failures > 0 => Backups::Broken(
                "cannot write its scheduled backups. Its log shows the cause. The service's user must be able to write the directory. \
                 Under systemd, one outside of /var/lib/kelson needs ReadWritePaths= in the unit"
                    .to_owned(),
            ),
            None if is_archiving && !lacks_backup => Backups::Unquestioned,
            _ => Backups::Unproven,
        };
    }
}

#[cfg(test)]
mod tests {
    use kelson_shared::status::report::Archive;

    use super::*;

    fn destinations(key: &str) -> Destinations {
        let settings = [("ETCD_ARCHIVE_URL", "s3://bucket/a"), ("AWS_ACCESS_KEY_ID", key)];
        Destinations::of(&settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
    }

    /// Each letter is a report: the archive works, fails, or is not known to do either.
    fn report(letter: char) -> Report {
        let archive = Archive {
            newest_time_ms: (letter == 'w').then_some(1),
            error: (letter == 'f').then(|| "denied".to_owned()),
            ..Archive::default()
        };
        Report { archive: Some(archive), ..Report::default() }
    }

    #[test]
    fn a_witness_need_not_reach_the_archive() {
        for (is_witness, expected) in [("true", Backups::Unquestioned), ("false", Backups::Unproven)] {
            let settings = [("ETCD_ARCHIVE_URL", "s3://bucket/a"), ("ETCD_WITNESS", is_witness)];
            let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let mut probation = Probation::default();
            probation.begin(Destinations::required_by(&settings.into()));
            assert_eq!(probation.state, expected);
        }
    }

    #[test]
    fn only_a_lasting_failure_that_the_change_can_have_caused_counts() {
        let broken = Backups::Broken("cannot use the archive (denied)".to_owned());
        // The reports after the restart are 5 s apart.
        for (before, key, after, expected) in [
            ('w', "old", "w", Backups::Unquestioned),
            ('w', "old", "?fff", broken.clone()),
            ('w', "old", "ffw", Backups::Unquestioned),
            ('f', "old", "fff", Backups::Unquestioned),
            ('f', "new", "fff", broken),
            ('f', "new", "?", Backups::Unproven),
            ('f', "new", "??", Backups::Unquestioned),
        ] {
            let mut probation = Probation::new(destinations("old"), Some(&report(before)));
            probation.begin(destinations(key));
            for (step, letter) in (0..).zip(after.chars()) {
                probation.observe(Duration::from_secs(5 * step), destinations(key), &report(letter));
            }
            assert_eq!(probation.state, expected, "{before} {key} {after}");
        }
    }
}
