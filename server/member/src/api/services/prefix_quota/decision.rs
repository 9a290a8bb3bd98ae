//! Decides whether a write fits the limits of its prefixes. It performs no I/O, and sees the store only
//! through [`Sizes`].

use std::collections::BTreeMap;

use kelson_shared::config::prefix_rules::{Limit, PrefixRules};
use kelson_storage::command::{Command, Put, Txn, TxnOp};
use kelson_storage::mutant;
use kelson_storage::store::StoreReader;

/// Bytes by which an update may grow a value in a full prefix. Kubernetes deletes an object that has a
/// finalizer by first making it larger, so a strict limit would block the cleanup.
pub(crate) const UPDATE_GROWTH_BYTES_MAX: u64 = 4 * 1024;
/// Bytes of a new record besides its key and value, as estimated: field headers, two revisions and a version.
const RECORD_OVERHEAD_BYTES: u64 = 16;

/// The sizes that a decision reads from the store.
pub(super) trait Sizes {
    /// Returns an upper bound on the bytes of any prefix. It must be cheap.
    fn database_bytes(&self) -> u64;
    /// Returns the bytes of the live records below `prefix`.
    fn prefix_bytes(&self, prefix: &[u8]) -> u64;
    /// Returns the length of the value of `key`, or `None` if the key does not exist.
    fn value_bytes(&self, key: &[u8]) -> Option<u64>;
}

impl Sizes for StoreReader {
    fn database_bytes(&self) -> u64 {
        self.projected_in_use()
    }

    fn prefix_bytes(&self, prefix: &[u8]) -> u64 {
        StoreReader::prefix_bytes(self, prefix)
    }

    fn value_bytes(&self, key: &[u8]) -> Option<u64> {
        StoreReader::value_bytes(self, key)
    }
}

/// What the puts of a request add to one prefix.
#[derive(Clone, Copy, Debug, Default)]
struct Growth {
    bytes: u64,
    /// Whether a put creates a key, or grows a value by more than [`UPDATE_GROWTH_BYTES_MAX`].
    must_fit: bool,
}

type Growths<'request> = BTreeMap<Limit<'request>, Growth>;

/// Returns a limit that `command` would exceed, and the bytes that it would add there.
pub(super) fn exceeded<'request>(
    rules: &PrefixRules,
    command: &'request Command,
    sizes: &impl Sizes,
) -> Option<(Limit<'request>, u64)> {
    // Most writes are far from any limit, so each step is tried only if the cheaper one before it has not
    // admitted the write.
    let is_over = |limit: &Limit<'_>, growth: &Growth| {
        sizes.database_bytes() + growth.bytes > limit.bytes
            && sizes.prefix_bytes(limit.prefix) + growth.bytes > limit.bytes
    };
    let may_be_over = match command {
        Command::Put(put) => rules.limits_of(&put.key).any(|limit| is_over(&limit, &growth_of(put, None))),
        Command::Txn(txn) => {
            of_txn(rules, txn, &|_| None).iter().any(|(limit, growth)| is_over(limit, growth))
        }
        _ => false,
    };
    if !may_be_over {
        return None;
    }
    let value_bytes = |key: &[u8]| sizes.value_bytes(key);
    let growths = match command {
        Command::Put(put) => of_put(rules, put, &value_bytes),
        Command::Txn(txn) => of_txn(rules, txn, &value_bytes),
        _ => return None,
    };
    let mut refusing =
        growths.into_iter().filter(|(limit, growth)| growth.must_fit && is_over(limit, growth));
    refusing.next().map(|(limit, growth)| (limit, growth.bytes))
}

/// Returns the bytes that `put` adds, if its key has a value of `old_bytes`. A smaller value gives no credit.
pub(crate) fn added_bytes(put: &Put, old_bytes: Option<u64>) -> u64 {
    let new_bytes = put.value.len() as u64;
    match old_bytes {
        // Such a put fails by itself if the key does not exist.
        _ if put.ignore_value => 0,
        None => put.key.len() as u64 + new_bytes + RECORD_OVERHEAD_BYTES,
        Some(old_bytes) => new_bytes.saturating_sub(old_bytes),
    }
}

fn growth_of(put: &Put, old_bytes: Option<u64>) -> Growth {
    let bytes = added_bytes(put, old_bytes);
    // Mutant: a full prefix refuses every update.
    let is_update = old_bytes.is_some() && !mutant!("quota-refuses-updates");
    Growth { bytes, must_fit: !put.ignore_value && (!is_update || bytes > UPDATE_GROWTH_BYTES_MAX) }
}

/// Looks up the length of a key's value.
type ValueBytes<'store> = &'store dyn Fn(&[u8]) -> Option<u64>;

fn of_put<'request>(
    rules: &PrefixRules,
    put: &'request Put,
    value_bytes: ValueBytes<'_>,
) -> Growths<'request> {
    rules.limits_of(&put.key).map(|limit| (limit, growth_of(put, value_bytes(&put.key)))).collect()
}

/// Only one branch runs, so each prefix counts the branch that adds more to it.
fn of_txn<'request>(
    rules: &PrefixRules,
    txn: &'request Txn,
    value_bytes: ValueBytes<'_>,
) -> Growths<'request> {
    let mut growths = of_branch(rules, &txn.success, value_bytes);
    merge(&mut growths, of_branch(rules, &txn.failure, value_bytes), u64::max);
    growths
}

fn of_branch<'request>(
    rules: &PrefixRules,
    ops: &'request [TxnOp],
    value_bytes: ValueBytes<'_>,
) -> Growths<'request> {
    let mut growths = Growths::new();
    for op in ops {
        let more = match op {
            TxnOp::Put(put) => of_put(rules, put, value_bytes),
            TxnOp::Txn(nested) => of_txn(rules, nested, value_bytes),
            TxnOp::Range(_) | TxnOp::DeleteRange(_) => continue,
        };
        merge(&mut growths, more, u64::saturating_add);
    }
    growths
}

fn merge<'request>(growths: &mut Growths<'request>, more: Growths<'request>, combine: fn(u64, u64) -> u64) {
    if growths.is_empty() {
        *growths = more;
        return;
    }
    for (limit, added) in more {
        let growth = growths.entry(limit).or_default();
        growth.bytes = combine(growth.bytes, added.bytes);
        growth.must_fit |= added.must_fit;
    }
}

#[cfg(test)]
mod tests {
    use kelson_storage::command::DeleteRange;

    use super::*;

    /// A store whose only key, `/t/a/old`, has a value of this many bytes.
    struct OneKey(u64);

    impl Sizes for OneKey {
        fn database_bytes(&self) -> u64 {
            self.0
        }

        fn prefix_bytes(&self, prefix: &[u8]) -> u64 {
            if b"/t/a/old".starts_with(prefix) { self.0 } else { 0 }
        }

        fn value_bytes(&self, key: &[u8]) -> Option<u64> {
            (key == b"/t/a/old").then_some(self.0)
        }
    }

    fn put(key: &'static str, value_bytes: usize) -> TxnOp {
        TxnOp::Put(Put { key: key.into(), value: vec![0; value_bytes].into(), ..Put::default() })
    }

    fn txn(success: Vec<TxnOp>, failure: Vec<TxnOp>) -> TxnOp {
        TxnOp::Txn(Txn { success, failure, ..Txn::default() })
    }

    /// Whether `op` is refused if each child of `/t/` may have 10,000 bytes, and `/t/a/` has `used` bytes.
    fn is_refused(used: u64, op: &TxnOp) -> bool {
        let command = match op.clone() {
            TxnOp::Put(put) => Command::Put(put),
            TxnOp::Txn(txn) => Command::Txn(txn),
            _ => unreachable!("the tests write"),
        };
        exceeded(&PrefixRules::parse("/t/*/=10000").unwrap(), &command, &OneKey(used)).is_some()
    }

    #[test]
    fn a_new_key_must_fit_its_own_prefix_only() {
        let record_bytes = 8 + 100 + RECORD_OVERHEAD_BYTES;
        assert!(!is_refused(10_000 - record_bytes, &put("/t/a/new", 100)));
        assert!(is_refused(10_001 - record_bytes, &put("/t/a/new", 100)));
        assert!(!is_refused(50_000, &put("/t/b/new", 100)));
        assert!(!is_refused(50_000, &put("/other", 50_000)));
    }

    #[test]
    fn a_full_prefix_takes_updates_that_grow_by_at_most_4_kib() {
        for value_bytes in [0, 50_000, 50_000 + 4096] {
            assert!(!is_refused(50_000, &put("/t/a/old", value_bytes)), "{value_bytes}");
            assert!(!is_refused(
                50_000,
                &txn(vec![put("/t/a/old", value_bytes), put("/t/b/new", 1)], vec![])
            ));
        }
        assert!(is_refused(50_000, &put("/t/a/old", 50_000 + 4097)));
        assert!(!is_refused(1000, &put("/t/a/old", 10_000)), "it fits once the old value is gone");
        let keeps_value = Put { key: "/t/a/missing".into(), ignore_value: true, ..Put::default() };
        assert!(!is_refused(50_000, &TxnOp::Put(keeps_value)));
    }

    #[test]
    fn a_transaction_counts_its_dearer_branch_and_gets_no_credit_for_a_deletion() {
        let (one, other) = (|| put("/t/b/1", 6000), || put("/t/b/2", 6000));
        assert!(!is_refused(0, &txn(vec![one()], vec![other()])));
        assert!(is_refused(0, &txn(vec![], vec![one(), other()])));
        assert!(is_refused(0, &txn(vec![one(), txn(vec![], vec![other()])], vec![])));
        let delete = TxnOp::DeleteRange(DeleteRange { key: "/t/a/old".into(), ..DeleteRange::default() });
        assert!(!is_refused(50_000, &txn(vec![delete.clone()], vec![])));
        assert!(is_refused(50_000, &txn(vec![delete, put("/t/a/new", 1)], vec![])));
    }
}
