//! [`Keeper`]: the task that holds one standing connection open.
//!
//! Only an error ends a connection. A silent one is kept until its replacement has been dialed, because it
//! may recover while no dial can succeed. The senders use it again from its next byte on, but the dial goes
//! on until the connection has shown that it works in both directions.
//!
//! Each dial resolves the peer's host name again, so a member may return at another address.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::connection::{Connection, PeerContext};
use super::frame::Purpose;
use super::link::Link;
use super::session::{Session, Status};
use super::sources::{Source, Verdict};
use crate::metrics::OpenConnection;

/// Shortest time between the starts of two dials. It doubles with each dial that brings no frame.
const REDIAL_PAUSE_MIN: Duration = Duration::from_millis(50);

/// Longest time between the starts of two dials, unless the election timeout is shorter.
const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(1);

/// What happens to a link.
pub(crate) enum Event<'a> {
    /// A connection was established, or has ended its silence.
    Up(&'a Session),
    /// The connection has ended or fallen silent.
    Down(&'a io::Error),
    DialFailed(&'a io::Error),
}

/// Dials, drives and replaces the connection of one link.
pub(crate) struct Keeper<O> {
    context: Arc<PeerContext>,
    peer: u64,
    purpose: Purpose,
    link: Arc<Link>,
    observe: Mutex<O>,
}

/// The pacing of the dials of one link.
struct Backoff {
    pause: Duration,
    next_dial: Instant,
}

/// Closes a session when its keeper replaces it or is aborted.
struct Closing(Arc<Session>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl<O: FnMut(Event<'_>)> Keeper<O> {
    /// Creates the keeper of `link`, which reports each change to `observe`.
    pub(crate) fn new(
        context: Arc<PeerContext>,
        peer: u64,
        purpose: Purpose,
        link: Arc<Link>,
        observe: O,
    ) -> Self {
        Self { context, peer, purpose, link, observe: Mutex::new(observe) }
    }

    /// Runs until it is aborted.
    pub(crate) async fn run(self) {
        if self.purpose != Purpose::Incarnations {
            self.context.amnesia.admitted().await;
        }
        let mut backoff = Backoff { pause: REDIAL_PAUSE_MIN, next_dial: Instant::now() };
        let mut replacement = None;
        loop {
            let connection = match replacement.take() {
                Some(connection) => connection,
                None => self.dial(&mut backoff).await,
            };
            replacement = self.serve(connection, &mut backoff).await;
        }
    }

    /// Drives `connection` until it ends, or until it has fallen silent and has a replacement, which is
    /// returned.
    async fn serve(&self, mut connection: Connection, backoff: &mut Backoff) -> Option<Connection> {
        // It counts only while it is not silent.
        connection.stop_counting();
        let session = Arc::new(Session::new(self.purpose, connection.feature_level_max));
        let _closing = Closing(session.clone());
        let ticks = self.context.keepalive_ticks();
        let ended = tokio::select! {
            biased;
            never = self.offer(&session) => match never {},
            replacement = self.replace_if_silent(&session, backoff) => Ok(replacement),
            error = session.drive(connection, ticks) => Err(error),
        };
        if session.has_received() {
            backoff.pause = REDIAL_PAUSE_MIN;
            backoff.next_dial = backoff.next_dial.min(Instant::now() + REDIAL_PAUSE_MIN);
        }
        ended.inspect_err(|error| self.set_down(error)).ok()
    }

    /// Offers `session` to the senders while it is not silent.
    async fn offer(&self, session: &Arc<Session>) -> Infallible {
        loop {
            let counted = OpenConnection::new(self.context.metrics.peer(self.peer));
            self.link.working.send_replace(Some(session.clone()));
            self.observe.lock()(Event::Up(session));
            session.until(Status::Silent).await;
            drop(counted);
            self.set_down(&io::Error::new(io::ErrorKind::TimedOut, "the connection is silent"));
            session.until_usable().await;
        }
    }

    /// Dials from the moment at which `session` falls silent until it is open again. Returns if a dial
    /// succeeds.
    async fn replace_if_silent(&self, session: &Session, backoff: &mut Backoff) -> Connection {
        loop {
            session.until(Status::Silent).await;
            tokio::select! {
                biased;
                () = session.until(Status::Open) => kelson_storage::cover!("silent_connection_recovered"),
                replacement = self.dial(backoff) => {
                    kelson_storage::cover!("silent_connection_replaced");
                    return replacement;
                }
            }
        }
    }

    fn set_down(&self, error: &io::Error) {
        self.link.working.send_replace(None);
        self.observe.lock()(Event::Down(error));
    }

    /// Dials until a connection is established. The peer's URLs are dialed at the same pace whether or not a
    /// source address is tried too, so a wrong address delays nothing.
    async fn dial(&self, backoff: &mut Backoff) -> Connection {
        let url_failed = Notify::new();
        tokio::select! {
            biased;
            connection = self.dial_urls(backoff, &url_failed) => connection,
            connection = self.dial_sources(&url_failed) => connection,
        }
    }

    /// Dials the address from which the peer has most recently connected, until the peer responds there.
    async fn dial_sources(&self, url_failed: &Notify) -> Connection {
        let sources = &self.context.sources;
        let mut pause = REDIAL_PAUSE_MIN;
        loop {
            let source = sources.next(self.peer).await;
            let attempt = async {
                // The URLs go first, because they are what the operator has configured. Their earlier
                // failures do not count, since the peer may have only just started.
                drop(tokio::time::timeout(self.context.redial_after, url_failed.notified()).await);
                let connection = self.dial_source(&source).await;
                if connection.is_none() {
                    tokio::time::sleep(pause).await;
                }
                connection
            };
            // A dial to the address of a deleted pod only times out, which must not delay the dial to its
            // successor. The address may also pass to another machine once its connections have closed.
            tokio::select! {
                biased;
                connection = attempt => match connection {
                    Some(connection) => return connection,
                    None => pause = (2 * pause).min(REDIAL_PAUSE_MAX),
                },
                () = sources.outdated(&source) => pause = REDIAL_PAUSE_MIN,
            }
        }
    }

    /// Dials `source` once, after any other keeper has finished its trial of that address.
    async fn dial_source(&self, source: &Source) -> Option<Connection> {
        let trial = source.trial.lock().await;
        match source.verdict() {
            Verdict::Wrong => return None,
            Verdict::Confirmed => drop(trial),
            Verdict::Guess => {}
        }
        Connection::connect_at(&self.context, self.peer, source, self.purpose).await
    }

    /// Dials the peer's URLs until a connection is established, and notifies `failed` of each failure.
    async fn dial_urls(&self, backoff: &mut Backoff, failed: &Notify) -> Connection {
        loop {
            if backoff.next_dial > Instant::now() {
                drop(tokio::time::timeout_at(backoff.next_dial, self.link.redial.notified()).await);
            }
            backoff.next_dial = Instant::now() + backoff.pause;
            let longest = REDIAL_PAUSE_MAX.min(self.context.health.election_timeout);
            backoff.pause = (2 * backoff.pause).min(longest).max(REDIAL_PAUSE_MIN);
            match Connection::connect_by_url(&self.context, self.peer, self.purpose).await {
                Ok(connection) => return connection,
                // The peer counts as reachable while the senders use the old connection.
                Err(_) if self.link.session().is_some() => {}
                Err(error) => self.observe.lock()(Event::DialFailed(&error)),
            }
            failed.notify_waiters();
        }
    }
}
