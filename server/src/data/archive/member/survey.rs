//! Lists the timeline and acts on what it finds: it begins a timeline, takes a base, or prunes.
//!
//! A copy of a cluster has its timeline too. So a process writes nothing until a listing has shown that the timeline's newest
//! segment is of its own history. If it is not, the cluster begins another timeline, and leaves the files alone.

use std::convert::Infallible;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kelson_storage::command::{Command, TimelineChange};
use kelson_storage::mutant;
use tokio::time::Instant;
use tracing::{info, warn};

use super::Archiver;
use super::seal::IDLE_SECONDS;
use crate::data::archive::catalog::{Catalog, Listing};
use crate::data::archive::name::{self, Content, File};
use crate::data::archive::time;

/// Seconds between two listings while all is well.
const SURVEY_SECONDS: u32 = 3600;

/// Longest pause between two listings while something is amiss, in seconds. It begins at 1 and doubles.
const BACKOFF_SECONDS_MAX: u32 = 60;

/// Seconds between two checks that the newest base still exists, so that a deleted archive is noticed before the next listing.
const PROBE_SECONDS: u32 = 60;

/// Seconds that other members get to vouch for segments which this one cannot place.
const UNPROVEN_SECONDS: u32 = 20;

/// Seconds that the followers get to fill a gap before the leader takes a base.
const GAP_SECONDS: u32 = 8;

/// Seconds that a follower gives the leader to take a base, besides one for each [`BASE_BYTES_PER_SECOND`] of data.
const FOLLOWER_SECONDS: u32 = 30;
const BASE_BYTES_PER_SECOND: u64 = 5_000_000;

/// Archived time and bytes after which the next base is due. They bound what an export must read.
const BASE_AGE: Duration = Duration::from_secs(24 * 3600);
const BASE_AGE_BYTES: u64 = 4 << 30;

/// Shortest and longest pause after an attempt at a base, in seconds. It is 10 times what the attempt took, and doubles with
/// each failure.
const BASE_PAUSE_SECONDS: (u32, u32) = (10, 600);

/// Seconds from the first listing to the first deletion. If this cluster is a copy of one that is running, that one has
/// written a segment by then.
const PRUNE_SECONDS: u32 = 300;

/// What the loop remembers about one timeline.
struct Survey {
    timeline: u64,
    /// When it was first found to be this history's.
    verified: Option<Instant>,
    /// Since when its newest segment cannot be placed, and since when it needs a base.
    unproven: Option<Instant>,
    lacking: Option<Instant>,
    /// When the next attempt at a base may begin, and the pause before it.
    next_base: (Instant, Duration),
    /// The name of the newest base.
    base: Option<String>,
    /// The index at which the oldest segment begins.
    oldest: u64,
}

impl Survey {
    /// Whether `listing` is of another store than the previous one, as after a volume was mounted over the directory.
    fn is_replaced_by(&self, listing: &Listing) -> bool {
        let lacks = |base: &String| listing.bases.iter().all(|(_, file, _)| file.name() != *base);
        let first = listing.links.first();
        first.is_some_and(|link| link.span.from.index < self.oldest) && self.base.as_ref().is_some_and(lacks)
    }
}

impl Archiver {
    pub(super) async fn survey(&self) -> Infallible {
        loop {
            match self.node.reader().timeline() {
                Some(timeline) => self.follow(timeline.id).await,
                None if self.node.reader().allows_compression() => {
                    self.begin(0).await;
                    self.tick().await;
                }
                None => self.wait_for_level().await,
            }
        }
    }

    /// Waits until the cluster can have a timeline, and reports a long wait.
    async fn wait_for_level(&self) {
        let began = Instant::now();
        let mut is_reported = false;
        while !self.node.reader().allows_compression() {
            self.tick().await;
            if began.elapsed() > self.seconds(UNPROVEN_SECONDS) && !std::mem::replace(&mut is_reported, true)
            {
                self.failed("archive", &"it needs feature level 3, and no downgrade");
            }
        }
    }

    /// Proposes a timeline in place of `replaces`.
    async fn begin(&self, replaces: u64) {
        let (id, time_ms) = (self.executor.random().max(1), self.executor.unix_micros() / 1000);
        let begin = TimelineChange::Begin {
            id,
            replaces,
            time_ms,
        };
        let _ = self.node.propose(Command::Timeline(begin)).await;
    }

    /// Looks after `timeline` until the cluster has another one.
    async fn follow(&self, timeline: u64) {
        let mut survey = Survey {
            timeline,
            verified: None,
            unproven: None,
            lacking: None,
            next_base: (Instant::now(), Duration::ZERO),
            base: None,
            oldest: 0,
        };
        {
            let mut state = self.state.lock();
            (state.verified, state.streak) = (None, None);
        }
        let mut backoff = 1;
        while self.is_current(timeline) {
            let streak = self.state.lock().streak.map(|streak| streak.from);
            let is_settled = self.inspect(&mut survey).await.unwrap_or_else(|error| {
                self.failed("list or prune the archive", &error);
                false
            });
            let pause = if is_settled {
                backoff = 1;
                let young = survey
                    .verified
                    .and_then(|since| self.seconds(PRUNE_SECONDS).checked_sub(since.elapsed()));
                young
                    .unwrap_or(self.seconds(SURVEY_SECONDS))
                    .min(self.options.retention / 4)
            } else {
                let pause = self.seconds(backoff);
                backoff = BACKOFF_SECONDS_MAX.min(2 * backoff);
                pause
            };
            if self.pause(&survey, streak, pause).await {
                backoff = 1;
            }
        }
    }

    fn is_current(&self, timeline: u64) -> bool {
        self.node
            .reader()
            .timeline()
            .is_some_and(|current| current.id == timeline)
    }

    /// Waits for `length`. Returns `true` earlier if the timeline ends, this member's segments no longer continue the
    /// `streak`, the member becomes the one to take a base, or the newest base is gone.
    async fn pause(&self, survey: &Survey, streak: Option<u64>, length: Duration) -> bool {
        let (began, was_leader) = (Instant::now(), self.is_leader());
        let mut probed = began;
        while began.elapsed() < length {
            self.tick().await;
            let has_changed = self.state.lock().streak.map(|streak| streak.from) != streak;
            let is_promoted = survey.lacking.is_some() && !was_leader && self.is_leader();
            if has_changed || is_promoted || !self.is_current(survey.timeline) {
                return true;
            }
            if let Some(base) = survey
                .base
                .as_ref()
                .filter(|_| probed.elapsed() >= self.seconds(PROBE_SECONDS))
            {
                probed = Instant::now();
                if self.bucket.exists(base).await.is_ok_and(|exists| !exists) {
                    return true;
                }
            }
        }
        false
    }

    /// Lists the timeline and does what it needs. Returns whether it needs nothing more.
    async fn inspect(&self, survey: &mut Survey) -> io::Result<bool> {
        // Read before the listing, which therefore has its segments.
        let streak = self.state.lock().streak;
        let listing = Catalog::list(&*self.bucket, Some(survey.timeline))
            .await?
            .timelines
            .pop();
        let listing = listing.unwrap_or_default();
        if !self.verify(survey, &listing).await {
            return Ok(false);
        }
        let Some(streak) = streak else {
            return Ok(false);
        };
        let newest = listing.newest_restorable();
        let is_restorable = newest.is_some_and(|newest| newest.index >= streak.to.index);
        let mut until = newest;
        if let Some(now) = self
            .state
            .lock()
            .streak
            .as_mut()
            .filter(|now| now.from == streak.from)
        {
            now.is_restorable = is_restorable;
            until = until.max(Some(now.to).filter(|_| is_restorable));
        }
        until.inspect(|until| self.metrics.restorable_until(until.time_ms));
        survey.base = listing.bases.last().map(|(_, file, _)| file.name());
        survey.oldest = listing.links.first().map_or(0, |link| link.span.from.index);
        let longest = self.seconds(2 * IDLE_SECONDS);
        let is_recent = |(.., link): &(_, _, usize)| {
            let (age, bytes) = listing.archived_after(*link, longest);
            age < BASE_AGE.min(self.options.retention) && bytes < BASE_AGE_BYTES
        };
        let is_settled = is_restorable && listing.bases.last().is_some_and(is_recent);
        if !is_settled {
            self.take_base_in_turn(survey, newest.filter(|_| !is_restorable).map(|end| end.time_ms))
                .await;
            return Ok(false);
        }
        survey.lacking = None;
        if survey
            .verified
            .is_some_and(|since| since.elapsed() >= self.seconds(PRUNE_SECONDS))
        {
            self.prune(survey.timeline, listing.expired(self.options.retention, longest))
                .await?;
        }
        Ok(true)
    }

    /// Returns whether the files of `listing` are of this cluster's history, and begins a new timeline if they are not.
    async fn verify(&self, survey: &mut Survey, listing: &Listing) -> bool {
        // After the barrier this member has applied every segment of its own history that was listed.
        let is_fresh = self.node.read_index().await.is_ok();
        let store = self.node.reader();
        let Some(timeline) = store
            .timeline()
            .filter(|timeline| is_fresh && timeline.id == survey.timeline)
        else {
            return false;
        };
        // Each member that has written a segment has verified those before it, unless the store was replaced meanwhile.
        let is_replaced = survey.is_replaced_by(listing);
        let is_foreign = |end| !store.feed().has_passed(timeline.id, &end).unwrap_or(!is_replaced);
        let is_own = match listing.links.last().map(|link| link.span.to) {
            // M61: a copy of a cluster goes on in the original's timeline.
            _ if mutant!("M61") => Some(true),
            _ if listing.is_forked || listing.ends().any(is_foreign) => Some(false),
            None => Some(true),
            Some(end) => store
                .feed()
                .has_passed(timeline.id, &end)
                .or((end.index <= timeline.archived).then_some(true)),
        };
        if is_own == Some(true) {
            survey.unproven = None;
            if survey.verified.is_none() {
                info!(timeline = name::directory(timeline.id), "archiving changes");
                survey.verified = Some(Instant::now());
            }
            self.state.lock().verified = Some(timeline.id);
            return true;
        }
        self.state.lock().verified = None;
        let since = *survey.unproven.get_or_insert_with(Instant::now);
        if is_own == Some(false) || since.elapsed() >= self.seconds(UNPROVEN_SECONDS) {
            warn!(
                timeline = name::directory(timeline.id),
                "the archive's timeline has changes that this cluster has not made; keeping it, and beginning another"
            );
            self.begin(timeline.id).await;
        }
        false
    }

    /// Takes a base, once the members that come before this one have had their time. `gap` is the time at which one begins.
    async fn take_base_in_turn(&self, survey: &mut Survey, gap: Option<u64>) {
        let wait = if self.is_leader() {
            if gap.is_some() && self.node.members().len() > 1 {
                GAP_SECONDS
            } else {
                0
            }
        } else {
            let seconds = self.node.reader().projected_in_use() / BASE_BYTES_PER_SECOND;
            FOLLOWER_SECONDS.saturating_add(u32::try_from(seconds).unwrap_or(u32::MAX))
        };
        let began = Instant::now();
        if survey.lacking.get_or_insert(began).elapsed() < self.seconds(wait) || began < survey.next_base.0 {
            return;
        }
        let mut pause = Duration::ZERO;
        match self.take_base(survey.timeline).await {
            Ok(base) => {
                survey.lacking = None;
                if let Some(from) = gap {
                    self.metrics.gaps.fetch_add(1, Ordering::Relaxed);
                    warn!(
                        from = time::format(from),
                        to = time::format(base.at.time_ms),
                        "the archive has a gap"
                    );
                }
                let name = Content::Base(base).name(self.options.recipients.encrypts());
                info!(name, revision = base.at.revision, took = ?began.elapsed(), "archived a base");
            }
            Err(error) => {
                self.failed("archive a base", &error);
                pause = 2 * survey.next_base.1;
            }
        }
        let (least, most) = BASE_PAUSE_SECONDS;
        let pause = pause
            .max(10 * began.elapsed())
            .clamp(self.seconds(least), self.seconds(most));
        survey.next_base = (Instant::now() + pause, pause);
    }

    async fn prune(&self, timeline: u64, files: Vec<File>) -> io::Result<()> {
        for batch in File::deletions(&files) {
            self.bucket.delete(batch.iter().map(File::name).collect()).await?;
        }
        if !files.is_empty() {
            info!(files = files.len(), "pruned the archive");
        }
        for kind in ["base", "log"] {
            self.bucket
                .tidy(&format!("{}/{kind}", name::directory(timeline)))
                .await?;
        }
        Ok(())
    }
}
