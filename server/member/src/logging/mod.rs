//! Logging in the format of etcd's zap logger, on which tools and operators match: one JSON object per line,
//! with keys in the order `level`, `ts`, `caller`, `msg`, fields, `error`.
//!
//! Logging never waits for I/O. The calling thread formats the line (`line.rs`) and pushes it to a bounded
//! queue per output (`queue.rs`), which a dedicated thread writes (`output.rs`). When an output stalls or
//! fails, its lines are dropped and counted, and a line reports their number once it recovers. Every path
//! that ends the process must call [`flush`] first. SIGKILL loses the lines that are still queued.

mod line;
mod output;
mod queue;
mod repeats;
pub(crate) mod rotation;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kelson_shared::base::clock::wall_time;
use kelson_shared::base::escape::json_for_terminal;
use kelson_shared::config::{LogFormat, LogLevel, LogRotation, LogSettings};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use self::output::Output;
use self::queue::Queue;
use self::repeats::Repeats;

/// Target of an `error!` after which the process ends: written with etcd's level `fatal`, at every
/// `--log-level`.
pub const FATAL: &str = "fatal";

/// Target prefix of this project's own crates.
const OWN_TARGET: &str = "kelson";

/// How long an exit waits for queued lines, over all outputs. Longer gives a slow reader more time; a stalled
/// one delays the exit by this much.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Lines of one message per second that are all written. Source: etcd's zap configuration.
const SAMPLE_FIRST: u32 = 100;
/// Beyond [`SAMPLE_FIRST`], one line in so many is written. Source: as above.
const SAMPLE_EVERY: u32 = 100;
/// Messages that are counted apart; others share.
const SAMPLE_SLOTS: usize = 512;

/// The queue of each output of the process's log.
static QUEUES: OnceLock<Vec<Arc<Queue>>> = OnceLock::new();

/// The queues of [`LineLog`]s.
static LINE_QUEUES: parking_lot::Mutex<Vec<Arc<Queue>>> = parking_lot::Mutex::new(Vec::new());

/// An output beside the process's log, for lines in a format of their own. Like that log it never blocks its
/// caller, and drops lines when its bounded queue is full.
pub(crate) struct LineLog(Arc<Queue>);

impl LineLog {
    /// Opens `output`. `report` formats the line that is written in place of a number of dropped lines.
    pub(crate) fn open(
        output: &kelson_shared::config::LogOutput,
        rotation: Option<&LogRotation>,
        report: impl Fn(u64) -> String + Send + 'static,
    ) -> Result<Self, String> {
        let queue = Queue::start(Output::open(output, rotation)?, report)
            .map_err(|error| format!("cannot start a logging thread: {error}"))?;
        LINE_QUEUES.lock().push(queue.clone());
        Ok(Self(queue))
    }

    /// Queues `line`, which ends in a newline.
    pub(crate) fn push(&self, line: &[u8]) {
        self.0.push(line, false);
    }
}

fn all_queues() -> impl Iterator<Item = Arc<Queue>> {
    let others = LINE_QUEUES.lock().clone();
    QUEUES.get().into_iter().flatten().cloned().chain(others)
}

/// Starts logging for the whole process. Nothing is changed when it was started already.
///
/// Lines are written asynchronously: call [`flush`] before the process exits.
/// With a `rotation`, the outputs that are files are rotated.
pub fn start(settings: &LogSettings, rotation: Option<&LogRotation>) -> Result<(), String> {
    if QUEUES.get().is_some() {
        return Ok(());
    }
    let writer = Writer::open(settings, rotation)?;
    let queues = writer.queues.clone();
    let subscriber = tracing_subscriber::registry().with(filter(settings.level)).with(writer);
    // A second start finds a log that works.
    if tracing::subscriber::set_global_default(subscriber).is_ok() {
        QUEUES.get_or_init(|| queues);
    }
    Ok(())
}

/// Waits until every queued line is written, for at most one second.
pub fn flush() {
    let deadline = deadline_in(FLUSH_TIMEOUT);
    for queue in all_queues() {
        queue.flush(deadline);
    }
}

/// Lines that an output has lost because it stalled or failed, summed over all outputs.
pub(crate) fn dropped_lines() -> u64 {
    all_queues().map(|queue| queue.dropped()).sum()
}

#[expect(clippy::disallowed_methods, reason = "bounds a wait for real I/O, outside any runtime")]
fn deadline_in(timeout: Duration) -> Instant {
    Instant::now() + timeout
}

/// Makes a panic a log line, and the death of the process. Release builds abort anyway; without this, others
/// would live on without the thread that panicked, and a member without its log thread accepts connections
/// and answers nobody.
pub fn die_of_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let payload = panic.payload();
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let message = text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or_default();
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        tracing::error!(target: FATAL, place, panic = message, "stopping after a panic");
        flush();
        std::process::abort();
    }));
}

/// Our own lines at `level`; libraries one step less talkative, and never below warnings by default.
fn filter(level: LogLevel) -> Targets {
    let (own, libraries) = match level {
        LogLevel::Debug => (LevelFilter::DEBUG, LevelFilter::INFO),
        LogLevel::Info | LogLevel::Warn => {
            let own = if level == LogLevel::Info { LevelFilter::INFO } else { LevelFilter::WARN };
            (own, LevelFilter::WARN)
        }
        LogLevel::Error => (LevelFilter::ERROR, LevelFilter::ERROR),
        LogLevel::Fatal => (LevelFilter::OFF, LevelFilter::OFF),
    };
    // openraft warns of every attempt to reach a peer that is down; our own lines tell it once.
    let consensus = if level == LogLevel::Debug { libraries } else { libraries.min(LevelFilter::ERROR) };
    Targets::new()
        .with_default(libraries)
        .with_target("openraft", consensus)
        // Its lines can quote requests. The archive logs their failures without credentials.
        .with_target("object_store", LevelFilter::OFF)
        .with_target(OWN_TARGET, own)
        .with_target(FATAL, LevelFilter::ERROR)
}

/// The layer that turns events into lines.
struct Writer {
    format: LogFormat,
    queues: Vec<Arc<Queue>>,
    sampler: Sampler,
    repeats: Repeats,
}

impl Writer {
    fn open(settings: &LogSettings, rotation: Option<&LogRotation>) -> Result<Self, String> {
        let format = settings.format;
        let start = |output| {
            let report = move |lines| line::drop_report(format, wall_time(), lines);
            Queue::start(Output::open(output, rotation)?, report)
                .map_err(|error| format!("cannot start the logging thread: {error}"))
        };
        Ok(Self {
            format,
            queues: settings.outputs.iter().map(start).collect::<Result<_, _>>()?,
            sampler: Sampler::default(),
            repeats: Repeats::default(),
        })
    }
}

impl<S: Subscriber> Layer<S> for Writer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let now = wall_time();
        let metadata = event.metadata();
        let is_fatal = metadata.target() == FATAL;
        if !is_fatal && !self.sampler.admits(metadata.callsite(), now.as_secs()) {
            return;
        }
        let repeats = if is_fatal { None } else { Some(&self.repeats) };
        line::with_line(self.format, now, event, repeats, |line| {
            // Any part of a line can quote a client or a peer.
            let line = String::from_utf8_lossy(line);
            let line = json_for_terminal(&line);
            for queue in &self.queues {
                queue.push(line.as_bytes(), is_fatal);
            }
        });
    }
}

/// Keeps a message that repeats without end from filling the disk.
struct Sampler {
    /// The second in the upper half, the lines seen in it in the lower.
    slots: Vec<AtomicU64>,
}

impl Default for Sampler {
    fn default() -> Self {
        Self { slots: (0..SAMPLE_SLOTS).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl Sampler {
    /// Whether a line of that call site is to be written in that second.
    fn admits(&self, callsite: tracing::callsite::Identifier, second: u64) -> bool {
        use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(callsite);
        let slot = &self.slots[usize::try_from(hash).unwrap_or(0) % SAMPLE_SLOTS];
        let second = second << 32;
        let count = |packed: u64| {
            if packed & !0xffff_ffff == second { (packed & 0xffff_ffff) + 1 } else { 1 }
        };
        let next = |packed: u64| Some(second | count(packed).min(0xffff_ffff));
        let before = slot.try_update(Ordering::Relaxed, Ordering::Relaxed, next).unwrap_or_default();
        let seen = u32::try_from(count(before)).unwrap_or(u32::MAX);
        seen <= SAMPLE_FIRST || (seen - SAMPLE_FIRST).is_multiple_of(SAMPLE_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use kelson_shared::config::LogOutput;
    use tracing::{error, info, warn};

    use super::*;

    fn logged(level: LogLevel, format: LogFormat, act: impl FnOnce()) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().expect("a scratch file");
        let settings = LogSettings { level, format, outputs: vec![LogOutput::File(file.path().to_owned())] };
        let writer = Writer::open(&settings, None).expect("the file opens");
        let queue = writer.queues[0].clone();
        let subscriber = tracing_subscriber::registry().with(filter(level)).with(writer);
        tracing::subscriber::with_default(subscriber, act);
        queue.flush(deadline_in(Duration::from_secs(60)));
        let text = std::fs::read_to_string(file.path()).expect("lines are text");
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_line_is_a_json_object_with_keys_in_etcds_order() {
        let lines = logged(LogLevel::Info, LogFormat::Json, || {
            let cause = io::Error::other("no \"luck\"");
            warn!(error = %cause, "local-member-id" = format_args!("{:x}", 255), count = 3, ok = true, "a\nb");
        });
        let line = &lines[0];
        let (head, tail) = line.split_once(r#","caller":"logging/mod.rs:"#).expect(line);
        assert!(head.starts_with(r#"{"level":"warn","ts":"20"#), "{line}");
        let (number, tail) = tail.split_once('"').expect(line);
        assert!(number.parse::<u32>().is_ok(), "{line}");
        assert_eq!(
            tail,
            r#","msg":"a\nb","local-member-id":"ff","count":3,"ok":true,"error":"no \"luck\""}"#
        );
        let value: serde_json::Value = serde_json::from_str(line).expect("valid");
        let stamp = value["ts"].as_str().expect("a text");
        assert_eq!(&stamp[10..11], "T");
        assert_eq!(&stamp[19..20], ".");
    }

    #[test]
    fn only_equal_lines_count_as_repeats() {
        let lines = logged(LogLevel::Info, LogFormat::Json, || {
            for peer in [1, 2].repeat(20) {
                warn!(peer, "unreachable");
            }
        });
        assert_eq!(lines.len(), 10, "{lines:?}");
    }

    #[test]
    fn console_lines_are_separated_by_tabs() {
        let lines = logged(LogLevel::Info, LogFormat::Console, || info!(a = 1, "hello"));
        let parts: Vec<&str> = lines[0].split('\t').collect();
        assert_eq!(parts[1], "info");
        assert_eq!(&parts[3..], ["hello", r#"{"a":1}"#]);
    }

    #[test]
    fn levels_below_the_setting_are_dropped_and_fatal_never_is() {
        let lines = logged(LogLevel::Fatal, LogFormat::Json, || {
            error!("dropped");
            error!(target: FATAL, "kept");
        });
        assert_eq!(lines.len(), 1);
        assert!(lines[0].starts_with(r#"{"level":"fatal","#), "{}", lines[0]);
        let lines = logged(LogLevel::Info, LogFormat::Json, || {
            info!(target: "h2::server", "a library's chatter");
            tracing::debug!("detail");
        });
        assert_eq!(lines, [""; 0]);
    }

    #[test]
    fn a_message_that_repeats_is_thinned_out() {
        let sampler = Sampler::default();
        let admitted = |second, times| (0..times).filter(|_| sampler.admits(callsite(), second)).count();
        assert_eq!(admitted(7, 100), 100);
        assert_eq!(admitted(7, 250), 2);
        assert_eq!(admitted(8, 100), 100);
    }

    fn callsite() -> tracing::callsite::Identifier {
        use tracing::Metadata;
        use tracing::callsite::{Callsite, Identifier};
        use tracing::subscriber::Interest;
        struct Here;
        impl Callsite for Here {
            fn set_interest(&self, _: Interest) {}
            fn metadata(&self) -> &Metadata<'_> {
                unreachable!("only the address of the call site counts")
            }
        }
        static HERE: Here = Here;
        Identifier(&HERE)
    }
}
