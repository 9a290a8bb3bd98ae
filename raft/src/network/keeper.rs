//! [`Keeper`]: the task that holds one standing connection open.
//!
//! Only an error ends a connection. A silent one is kept until its replacement has been dialed, because it may recover
//! while no dial can succeed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::connection::{Connection, PeerContext};
use super::frame::Purpose;
use super::link::Link;
use super::session::{Session, Status};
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
    observe: O,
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
        Self {
            context,
            peer,
            purpose,
            link,
            observe,
            pause: REDIAL_PAUSE_MIN,
            next_dial: Instant::now(),
        }
    }

    /// Runs until it is aborted.
    pub(crate) async fn run(mut self) {
        if self.purpose != Purpose::Incarnations {
            self.context.amnesia.admitted().await;
        }
        let mut replacement = None;
        loop {
            let connection = match replacement.take() {
                Some(connection) => connection,
                None => self.dial().await,
            };
            replacement = self.serve(connection).await;
        }
    }

    /// Drives `connection` until it ends, or until it is silent and has a replacement, which is returned.
    async fn serve(&mut self, mut connection: Connection) -> Option<Connection> {
        // It counts only while it is not silent.
        connection.stop_counting();
        let session = Arc::new(Session::new(self.purpose, connection.feature_level_max));
        let _closing = Closing(session.clone());
        let ticks = self.context.keepalive_ticks();
        let ended = tokio::select! {
            biased;
            replacement = self.replace_if_silent(&session) => Ok(replacement),
            error = session.drive(connection, ticks) => Err(error),
        };
        if session.has_received() {
            self.pause = REDIAL_PAUSE_MIN;
            self.next_dial = self.next_dial.min(Instant::now() + REDIAL_PAUSE_MIN);
        }
        ended.inspect_err(|error| self.set_down(error)).ok()
    }

    /// Offers `session` to the senders while it is not silent, and dials while it is.
    async fn replace_if_silent(&mut self, session: &Arc<Session>) -> Connection {
        loop {
            let counted = OpenConnection::new(self.context.metrics.peer(self.peer));
            self.link.working.send_replace(Some(session.clone()));
            (self.observe)(Event::Up(session));
            session.until(Status::Silent).await;
            drop(counted);
            self.set_down(&io::Error::new(
                io::ErrorKind::TimedOut,
                "the connection is silent",
            ));
            tokio::select! {
                biased;
                () = session.until(Status::Open) => kelson_storage::cover!("silent_connection_recovered"),
                replacement = self.dial() => {
                    kelson_storage::cover!("silent_connection_replaced");
                    return replacement;
                }
            }
        }
    }

    fn set_down(&mut self, error: &io::Error) {
        self.link.working.send_replace(None);
        (self.observe)(Event::Down(error));
    }

    /// Dials until a connection is established.
    async fn dial(&mut self) -> Connection {
        loop {
            if self.next_dial > Instant::now() {
                drop(tokio::time::timeout_at(self.next_dial, self.link.redial.notified()).await);
            }
            self.next_dial = Instant::now() + self.pause;
            let longest = REDIAL_PAUSE_MAX.min(self.context.health.election_timeout);
            self.pause = (2 * self.pause).min(longest).max(REDIAL_PAUSE_MIN);
            match Connection::connect(&self.context, self.peer, self.purpose).await {
                Ok(connection) => return connection,
                Err(error) => (self.observe)(Event::DialFailed(&error)),
            }
        }
    }
}
