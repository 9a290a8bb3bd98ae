//! [`ClientCertificates`]: the certificates with which clients have connected to this member, so that an
//! operator learns of an expiry in time.
//!
//! A connection outlives the expiry of its certificate. Without this table, that expiry would show only at
//! the next restart of a member, which locks the client out. The table decides nothing: no connection is
//! refused, closed or delayed because of it.
//!
//! The table is written when a connection begins or ends, and is empty after a restart. Only a client's own
//! certificate counts, and not its intermediates. An entry without a connection goes once the same name has
//! connected from the same address with another certificate. The doctor applies that rule across the members,
//! but a member's gauge cannot, so an alert can outlast the doctor's advice by a day.
//!
//! The table covers the clients of the last day, from any CA, so a warning ends within a day after its client
//! reconnects with a new certificate. Certificates that were issued for 100 days or less are not reported,
//! because programs renew those.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::certificate::{issuer_key_id, parse};
use super::name::Name;
use crate::base::key_text::bounded;

/// Most entries of the table.
const ENTRIES_MAX: usize = 256;
/// How long an entry stays after its last connection has ended. It is a little more than a day, so that a
/// nightly job is always listed.
const RETENTION: Duration = Duration::from_secs(25 * 3600);
/// The longest validity that counts as short, in seconds: 100 days.
const SHORT_VALIDITY_SECONDS: i64 = 100 * 24 * 3600;

/// What matters of a client's verified certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientCertificate {
    /// Whether it was issued for 100 days or less. Programs renew such certificates, so their expiry is no
    /// news.
    pub is_short_lived: bool,
    /// The end of its validity, in Unix seconds.
    pub not_after: i64,
    /// Empty if it has none.
    pub common_name: String,
    /// The name of its issuer, cut and escaped.
    pub issuer: String,
    /// The identifier of its issuer's key, cut, in hexadecimal. It tells two CAs of the same name apart.
    pub issuer_key_id: Option<String>,
}

impl ClientCertificate {
    /// Reads a certificate in DER. `None` if it is malformed.
    pub fn of(der: &[u8]) -> Option<Self> {
        let certificate = parse(der).ok()?;
        let validity = certificate.validity();
        let (not_before, not_after) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        Some(Self {
            is_short_lived: not_after - not_before <= SHORT_VALIDITY_SECONDS,
            not_after,
            common_name: Name::of(certificate.subject()).ok()?.common_name().to_owned(),
            issuer: bounded(certificate.issuer().to_string()),
            issuer_key_id: issuer_key_id(&certificate).map(bounded),
        })
    }
}

/// One certificate at one address. Keys are ordered by urgency, so a full table gives up its last entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    /// Its common name is cut and escaped.
    pub certificate: ClientCertificate,
    /// `None` on a Unix socket.
    pub address: Option<IpAddr>,
}

impl Client {
    /// Whether both are taken for the same program, which may have changed its certificate.
    fn is_same_program(&self, other: &Self) -> bool {
        self.address == other.address && self.certificate.common_name == other.certificate.common_name
    }
}

/// The connections of one [`Client`].
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub open_connections: usize,
    /// When the newest connection began.
    pub connected: Instant,
    /// When a connection last began or ended.
    changed: Instant,
    /// Tells this entry from an earlier one of the same client, which a full table has given up.
    number: u64,
}

/// The table of one member. Cheap to clone.
#[derive(Clone, Default)]
pub struct ClientCertificates(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    entries: BTreeMap<Client, Usage>,
    entries_created: u64,
    /// The open connections with a certificate, also those without an entry.
    open_connections: usize,
    /// When the table last gave up an entry for lack of room.
    overflowed: Option<Instant>,
}

/// Stands for one open connection, until it is dropped.
pub struct OpenConnection {
    table: ClientCertificates,
    client: Client,
    entry_number: u64,
}

impl ClientCertificates {
    /// Records that a client at `address` has connected with `certificate`.
    pub fn connect(&self, mut certificate: ClientCertificate, address: Option<IpAddr>) -> OpenConnection {
        certificate.common_name = bounded(&certificate.common_name);
        let client = Client { certificate, address };
        let entry_number = self.0.lock().connect(&client, Instant::now());
        OpenConnection { table: self.clone(), client, entry_number }
    }

    /// Returns the entries, the most urgent first, and whether they cover all clients of the last day.
    pub fn list(&self) -> (Vec<(Client, Usage)>, bool) {
        let (mut table, now) = (self.0.lock(), Instant::now());
        table.forget_old(now);
        let listed: usize = table.entries.values().map(|usage| usage.open_connections).sum();
        let has_overflowed = table.overflowed.is_some_and(|then| now - then < RETENTION);
        let is_complete = listed == table.open_connections && !has_overflowed;
        (table.entries.clone().into_iter().collect(), is_complete)
    }

    /// Returns the earliest expiry, in Unix seconds, among the certificates that are not short-lived.
    pub fn first_expiry(&self) -> Option<i64> {
        let mut table = self.0.lock();
        table.forget_old(Instant::now());
        let (Client { certificate, .. }, _) = table.entries.first_key_value()?;
        (!certificate.is_short_lived).then_some(certificate.not_after)
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        (self.table.0.lock()).disconnect(&self.client, self.entry_number, Instant::now());
    }
}

impl Table {
    /// Returns the number of the entry that counts the new connection.
    fn connect(&mut self, client: &Client, now: Instant) -> u64 {
        self.forget_old(now);
        // The program has changed its certificate, unless it is still connected with the other one.
        self.entries.retain(|other, usage| usage.open_connections > 0 || !other.is_same_program(client));
        self.open_connections += 1;
        let usage = self.entries.entry(client.clone()).or_insert_with(|| {
            self.entries_created += 1;
            Usage { open_connections: 0, connected: now, changed: now, number: self.entries_created }
        });
        usage.open_connections += 1;
        (usage.connected, usage.changed) = (now, now);
        let number = usage.number;
        if self.entries.len() > ENTRIES_MAX {
            self.entries.pop_last();
            self.overflowed = Some(now);
        }
        number
    }

    fn disconnect(&mut self, client: &Client, entry_number: u64, now: Instant) {
        self.open_connections -= 1;
        let entry = self.entries.get_mut(client);
        let Some(usage) = entry.filter(|usage| usage.number == entry_number) else {
            return;
        };
        usage.open_connections -= 1;
        usage.changed = now;
        let usage = *usage;
        let is_successor = |(other, its): (&Client, &Usage)| {
            other.is_same_program(client) && its.connected > usage.connected
        };
        if usage.open_connections == 0 && self.entries.iter().any(is_successor) {
            self.entries.remove(client);
        }
    }

    fn forget_old(&mut self, now: Instant) {
        self.entries.retain(|_, usage| usage.open_connections > 0 || now - usage.changed < RETENTION);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn connect(table: &ClientCertificates, name: &str, not_after: i64) -> OpenConnection {
        let certificate =
            ClientCertificate { common_name: name.to_owned(), not_after, ..ClientCertificate::default() };
        table.connect(certificate, None)
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_lasts_while_its_client_is_connected_and_for_a_day_afterwards() {
        let table = ClientCertificates::default();
        let connection = connect(&table, "app", 100);
        advance(RETENTION * 3).await;
        drop(connection);
        advance(RETENTION - SECOND).await;
        assert_eq!(table.first_expiry(), Some(100));
        advance(SECOND).await;
        assert_eq!(table.first_expiry(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewed_certificate_replaces_the_old_one_once_that_is_out_of_use() {
        let table = ClientCertificates::default();
        let old = connect(&table, "app", 100);
        advance(SECOND).await;
        let _renewed = connect(&table, "app", 200);
        assert_eq!(table.first_expiry(), Some(100));
        drop(old);
        assert_eq!(table.first_expiry(), Some(200));
        // A job on the same machine still has the old file.
        advance(SECOND).await;
        drop(connect(&table, "app", 100));
        drop(connect(&table, "other", 300));
        assert_eq!(table.first_expiry(), Some(100));
        drop(connect(&table, "app", 200));
        assert_eq!(table.first_expiry(), Some(200));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_table_keeps_the_earliest_expiries_and_admits_its_gaps() {
        let table = ClientCertificates::default();
        let late = connect(&table, "late", 20_000);
        for number in 0..10_000 {
            // 7,919 is a prime, so each expiry below 10,000 occurs once.
            drop(connect(&table, &format!("client {number}"), number * 7_919 % 10_000));
            let short_lived = ClientCertificate {
                is_short_lived: true,
                not_after: -number,
                common_name: format!("pod {number}"),
                ..ClientCertificate::default()
            };
            drop(table.connect(short_lived, None));
        }
        let (entries, is_complete) = table.list();
        let expiries = entries.iter().map(|(client, _)| client.certificate.not_after);
        assert!(expiries.eq(0..ENTRIES_MAX as i64) && !is_complete);
        advance(RETENTION).await;
        let again = connect(&table, "late", 20_000);
        assert!(!table.list().1, "one open connection has no entry");
        drop(late);
        let (entries, is_complete) = table.list();
        assert!(entries.len() == 1 && entries[0].1.open_connections == 1 && is_complete);
        drop(again);
    }
}
