//! The rows of a comparison: each one's name, workload, connections and preloaded data. `--rows` selects rows
//! by the leading words of their names, such as the id `P1`.
//!
//! Values are 256 random bytes and puts go to 1 million keys, unless a row says otherwise. Nothing
//! compresses, except with etcd's own tool, which repeats one value. Some rows, such as mixed loads and lease
//! expiry, have no id.
//!
//! * P1, P2: puts of 1,000 and of 64 clients.
//! * P3: one put at a time, to the leader and to a follower.
//! * P4: puts at half of etcd's throughput in P1.
//! * P5: linearizable and serializable gets of 1,000 clients.
//! * P6: 2,000 linearizable gets/s during saturating puts.
//! * P7: 64 clients with transactions of 10 puts, STM, lease keepalives, or puts of 16 KiB.
//! * P8, P11, P12: `limit=1` and counts, restarts, and resident memory. `growth` measures these.
//! * P9: a list of 1 million keys, in one response, by RangeStream, and in pages of 10,000.
//! * P10: puts during a compaction of 2 million revisions.
//! * P13: puts with 10,000 watchers; 100,000 idle watchers; events while one watcher is 500,000 revisions
//!   behind.
//! * P14: the write outage after `kill -9` of the leader.
//! * P15: Kubernetes' node lease renewals of 800 bytes, for 5,000 to 100,000 nodes.
//! * P16, P19: an idle cluster, and an empty member.
//! * P17: linearizable gets and puts of 2 KiB over mutual TLS, with 1,000 clients and 4 workers.
//! * P18: an ordinary day, which is 500 puts/s of 2 KiB over 20,000 keys, for a minute on a new cluster.
//! * P20: `kill -9` of a single member right after loading 5 million keys.
//! * P21: 50 small puts/s on one connection, while 3,000 clients on 10 others put 100 KiB to a single member.

use std::time::Duration;

use super::Plan;
use crate::cluster::Cluster;
use crate::cluster::setup::Setup;
use crate::workload::kv::{Length, Load, Work};
use crate::workload::lease_expiry::Expiry;
use crate::workload::list::ListMode;
use crate::workload::watch::Fanout;

/// How often the leader is killed in each pair.
const LEADER_KILLS: u32 = 3;

/// The row that others take their rate from.
const SATURATING: &str = "P1 put";

/// The row of the load that most clusters have.
const ORDINARY_DAY: &str = "P18 ordinary day";
const ORDINARY_DAYS_START: &str = "P18 first 15 s";

/// The row whose result is the memory for each watcher.
pub const IDLE_WATCHERS: &str = "P13 idle watchers";

/// The rows that an abridged run leaves out: those that etcd's tool measures too, and those without an id.
const SECONDARY: [&str; 6] =
    ["P2 put", "P5 get linearizable", "P5 get serializable", "put 4 KiB", "mixed", "lease expiry"];

/// Keys, and bytes of their values.
pub type Filled = Option<(u64, usize)>;

/// One line of the table.
pub struct Row {
    pub name: &'static str,
    pub work: Measured,
    pub connections: usize,
    pub to: To,
    /// What must be there before.
    pub filled: Filled,
    /// The setup of a cluster that is started for this row alone; `None` if it shares one with other rows.
    pub own_cluster: Option<Setup>,
}

impl Row {
    /// What the cluster is still filled with after this row, if it was with `before`. A million keys take a
    /// minute.
    pub fn leaves_filled(&self, before: Filled) -> Filled {
        match &self.work {
            Measured::List(_) => self.filled,
            Measured::Compaction { load, .. } => Some((load.keys, load.value_bytes)),
            // Few writes over the same keys.
            Measured::Load { load, .. }
                if load.rate.is_some()
                    && before.is_some_and(|(keys, bytes)| (keys, bytes) == (load.keys, load.value_bytes)) =>
            {
                before
            }
            _ => None,
        }
    }

    /// Whether a probe without a server runs beside its load, to show which stalls are the host's.
    pub fn probes_the_host(&self) -> bool {
        [ORDINARY_DAY, ORDINARY_DAYS_START].contains(&self.name)
    }

    /// Whether a pair of it takes a minute or more, so that fewer pairs must do.
    pub fn is_heavy(&self) -> bool {
        self.is_judged_alone()
            || self.name == ORDINARY_DAY
            || matches!(self.work, Measured::List(_) | Measured::Expiry(_))
    }

    /// Whether it says nothing about server B: it counts Kelson's threads, or times Kelson's recovery.
    pub fn is_only_for_a(&self) -> bool {
        matches!(self.work, Measured::Restart)
            || self.own_cluster.is_some_and(|setup| setup.workers.is_some())
    }

    /// Whether it begins with a cluster of its own: a compaction finds what the row says then, and not what
    /// all rows before it have left, too.
    pub fn wants_fresh_cluster(&self) -> bool {
        matches!(self.work, Measured::Compaction { .. })
    }

    /// Whether a server is held against what it does itself in a calm minute, and not against another one.
    pub fn is_judged_alone(&self) -> bool {
        matches!(self.work, Measured::Compaction { .. } | Measured::Fanout { laggard: Some(_), .. })
    }
}

/// Which members the load comes to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum To {
    /// All, in turns.
    All,
    /// The one that leads: what it takes to tell it is no part of the row.
    Leader,
    /// One that does not.
    Follower,
}

impl To {
    pub async fn endpoints(self, cluster: &Cluster) -> anyhow::Result<Vec<String>> {
        let mut endpoints = cluster.endpoints();
        if self != Self::All {
            let leader = endpoints.swap_remove(cluster.leader().await?);
            if self == Self::Leader {
                endpoints = vec![leader];
            }
            endpoints.truncate(1);
        }
        Ok(endpoints)
    }
}

/// What is measured.
pub enum Measured {
    /// A load.
    Load {
        load: Load,
        /// It comes at half of the rate that server B reached in this row.
        at_half_of: Option<&'static str>,
        /// What else goes on meanwhile and is not measured; CPU is of both.
        beside: Option<Load>,
    },
    /// The same by etcd's own tool: words of its command line, and clients.
    Tool { words: Vec<String>, clients: usize },
    /// Watchers and writers; latencies are those of events, the rate that of puts. Beside them, in every
    /// other window, one more watcher catches up with so many revisions, again and again.
    Fanout { fanout: Fanout, laggard: Option<i64> },
    /// Watchers that are told nothing; what counts is the memory that they take.
    IdleWatchers(Fanout),
    /// Leases that end at once.
    Expiry(Expiry),
    /// Reading everything.
    List(ListMode),
    /// Killing the leader so often.
    LeaderKilled(u32),
    /// `kill -9` of a member as soon as it is filled; latency is the time until it serves again.
    Restart,
    /// Nothing at all; CPU is that of a second.
    Idle(Duration),
    /// A load while everything below the present revision is compacted.
    Compaction {
        load: Load,
        /// As of [`Measured::Load`].
        at_half_of: Option<&'static str>,
    },
}

/// Keys of the rows that read everything or compact.
const MANY_KEYS: u64 = 1_000_000;

pub fn rows(plan: &Plan) -> Vec<Row> {
    let time = Duration::from_secs(plan.seconds);
    let many = (MANY_KEYS as f64 * plan.scale) as u64;
    let load = |work, clients| Load {
        work,
        clients,
        keys: 1_000_000,
        value_bytes: 256,
        rate: None,
        length: Length::Time(time),
    };
    let row = |name, load: Load, connections| Row {
        name,
        work: Measured::Load { load, at_half_of: None, beside: None },
        connections,
        to: To::All,
        filled: None,
        own_cluster: None,
    };
    let few = |load: Load| Load { keys: 10_000, ..load };
    let filled = |row: Row| Row { filled: Some((10_000, 256)), ..row };
    let get = |serializable| few(load(Work::Get { serializable }, 1000));
    let half = Measured::Load { load: load(Work::Put, 256), at_half_of: Some(SATURATING), beside: None };
    let beside_puts = Measured::Load {
        load: Load { rate: Some(2000.0), clients: 200, ..get(false) },
        at_half_of: None,
        beside: Some(load(Work::Put, 256)),
    };
    let large = Load { value_bytes: 16 * 1024, ..few(load(Work::Put, 64)) };
    let pods = Load { value_bytes: 4096, ..few(load(Work::Put, 1000)) };
    let few_puts = Load { rate: Some(500.0), keys: many.max(1), ..load(Work::Put, 64) };
    let nodes = |keys| Load { keys, value_bytes: 800, ..load(Work::NodeLeases, 512) };
    let fanout =
        Fanout { watchers: 10_000, streams: 100, keys: 10_000, writers: 256, value_bytes: 256, time };
    // Few writers, so that the machine has room for somebody who catches up.
    let few_writers = Fanout { watchers: 1_000, keys: 1_000, writers: 8, ..fanout.clone() };
    let behind = many.max(2) / 2;
    let idle_watchers = Fanout { watchers: 100_000, ..fanout.clone() };
    let expiry = Expiry { leases: 10_000, after: Duration::from_secs(15) };
    let with_watchers = |fanout: &Fanout, laggard| Measured::Fanout { fanout: fanout.clone(), laggard };
    let scene =
        |name, work, filled| Row { name, work, connections: 10, to: To::All, filled, own_cluster: None };
    let compaction = |load, at_half_of| Measured::Compaction { load, at_half_of };
    let everything = Some((many.max(1), 256));
    let own = |setup, row: Row| Row { own_cluster: Some(setup), ..row };
    let secure = Setup { mutual_tls: true, ..plan.setup() };
    let four_workers = Setup { workers: Some(4), ..secure };
    let objects = |work, clients| Load { keys: 20_000, value_bytes: 2048, ..load(work, clients) };
    let ordinary_day = Load {
        rate: Some(500.0),
        length: Length::Time(Duration::from_secs(60).mul_f64(plan.scale)),
        ..objects(Work::Put, 64)
    };
    let first_seconds =
        Load { length: Length::Time(Duration::from_secs(15).mul_f64(plan.scale)), ..ordinary_day.clone() };
    let during_a_flood = Measured::Load {
        load: Load { rate: Some(50.0), ..few(load(Work::Put, 256)) },
        at_half_of: None,
        beside: Some(Load { value_bytes: 100 * 1024, ..few(load(Work::Put, 3000)) }),
    };
    let one_member = Setup { members: 1, ..plan.setup() };
    let object_gets = Row {
        filled: Some((20_000, 2048)),
        ..row("P17 get 2 KiB, 4 workers", objects(Work::Get { serializable: false }, 1000), 48)
    };
    let restart = scene("P20 kill -9 after a bulk load", Measured::Restart, Some((5 * many.max(1), 256)));
    let mut rows = vec![
        own(four_workers, object_gets),
        own(four_workers, row("P17 put 2 KiB, 4 workers", objects(Work::Put, 1000), 48)),
        own(plan.setup(), row(ORDINARY_DAY, ordinary_day, 12)),
        own(plan.setup(), row(ORDINARY_DAYS_START, first_seconds, 12)),
        own(plan.setup(), scene("P19 empty member", Measured::Idle(time), None)),
        own(one_member, restart),
        own(one_member, Row { connections: 1, ..scene("P21 put during a flood", during_a_flood, None) }),
        scene("P16 idle", Measured::Idle(time), None),
        // While no load has left freed memory behind, in which watchers would seem to take none.
        Row { to: To::Leader, ..scene(IDLE_WATCHERS, Measured::IdleWatchers(idle_watchers), None) },
        // While there is little to read when a member starts again: etcd takes a minute longer for it later.
        scene("P14 leader killed", Measured::LeaderKilled(LEADER_KILLS), None),
        row(SATURATING, load(Work::Put, 1000), 10),
        row("P2 put", load(Work::Put, 64), 8),
        Row { to: To::Leader, ..row("P3 put", load(Work::Put, 1), 1) },
        Row { to: To::Follower, ..row("P3 put to a follower", load(Work::Put, 1), 1) },
        scene("P4 put at half", half, None),
        filled(row("P5 get linearizable", get(false), 100)),
        filled(row("P5 get serializable", get(true), 100)),
        filled(Row { connections: 100, ..scene("P6 get at 2000/s beside puts", beside_puts, None) }),
        row("P7 txn of 10", load(Work::Txn { puts: 10 }, 64), 8),
        row("P7 STM", few(load(Work::Stm, 64)), 8),
        row("P7 lease keepalive", load(Work::KeepAlive, 64), 8),
        row("P7 put 16 KiB", large, 8),
        row("put 4 KiB", pods, 10),
        filled(row("mixed", few(load(Work::Mixed, 64)), 8)),
        scene("lease expiry", Measured::Expiry(expiry), None),
        scene("P13 put with watchers", with_watchers(&fanout, None), None),
        scene(
            "P13 events, 8 writers, beside a laggard",
            with_watchers(&few_writers, Some(i64::try_from(behind).unwrap_or(i64::MAX))),
            Some((behind, 256)),
        ),
        row("P15 node leases of 5 k", nodes(5_000), 30),
        row("P15 node leases of 50 k", nodes(50_000), 30),
        row("P15 node leases of 100 k", nodes(100_000), 30),
        scene("P9 list in one reply", Measured::List(ListMode::Unary), everything),
        scene("P9 list by RangeStream", Measured::List(ListMode::Streamed), everything),
        scene("P9 list in pages", Measured::List(ListMode::Paged), everything),
    ];
    if plan.tool.is_some() {
        let tool = |name, clients, connections, words: &str, filled| Row {
            name,
            work: Measured::Tool { words: words.split(' ').map(str::to_owned).collect(), clients },
            connections,
            to: To::All,
            filled,
            own_cluster: None,
        };
        let put = "put --key-size 32 --val-size 256 --key-space-size 1000000 --total 45000";
        let put_few = "put --key-size 32 --val-size 256 --key-space-size 1000000 --total 20000";
        let put_slowly = "put --key-size 32 --val-size 2048 --key-space-size 20000 --rate 500 --total 7500";
        let get = |consistency| format!("range bench/000000000007 --consistency {consistency} --total 35000");
        rows.extend([
            tool("P1 put, etcd's tool", 1000, 10, put, None),
            own(secure, tool("P1 put, etcd's tool, mutual TLS", 1000, 10, put, None)),
            own(plan.setup(), tool("P18 500 puts/s, etcd's tool", 64, 12, put_slowly, None)),
            tool("P2 put, etcd's tool", 64, 8, put_few, None),
            tool("P5 get linearizable, etcd's tool", 1000, 100, &get("l"), Some((10_000, 256))),
            tool("P5 get serializable, etcd's tool", 1000, 100, &get("s"), Some((10_000, 256))),
        ]);
    }
    // Last, as they leave another cluster.
    rows.extend([
        scene("P10 put at 500/s, compaction", compaction(few_puts, None), None),
        scene(
            "P10 put at half, compaction",
            compaction(Load { keys: many.max(1), ..load(Work::Put, 256) }, Some(SATURATING)),
            None,
        ),
    ]);
    // Without the tool, our own loads are all that is known of its rows.
    if plan.is_abridged && plan.tool.is_some() {
        rows.retain(|row| !SECONDARY.contains(&row.name));
    }
    rows
}

/// Whether `wanted` names the row or the group that it is in: `P1` is not `P10`.
pub fn is_named(name: &str, wanted: &str) -> bool {
    let rest = name.strip_prefix(wanted);
    rest.is_some_and(|rest| !rest.starts_with(|next: char| next.is_ascii_alphanumeric()))
}

pub fn describe(row: &Row, plan: &Plan) -> String {
    let what = match &row.work {
        Measured::Load { load, at_half_of, beside } => {
            let rate = at_half(*at_half_of);
            let beside = beside.as_ref().map(|load| format!(", beside {load}"));
            format!("{load}{rate}{}", beside.unwrap_or_default())
        }
        Measured::Tool { words, clients } => format!("`benchmark {}`, {clients} clients", words.join(" ")),
        Measured::Fanout { fanout, laggard } => {
            let beside =
                laggard.map(|revisions| {
                    format!(
                        ", beside a watcher that is {revisions} revisions behind, alternating with a baseline; CPU covers both"
                    )
                });
            format!("{fanout}{}", beside.unwrap_or_default())
        }
        Measured::IdleWatchers(fanout) => format!(
            "{} watchers of {} keys on {} streams, without events; the rate counts creations",
            fanout.watchers, fanout.keys, fanout.streams
        ),
        Measured::Expiry(expiry) => expiry.to_string(),
        Measured::List(mode) => {
            format!("all of {} keys {mode}, repeatedly", row.filled.unwrap_or_default().0)
        }
        Measured::LeaderKilled(times) => format!(
            "kill -9 of the leader, {times} times; latency is the longest time without an acknowledged write"
        ),
        Measured::Restart => format!(
            "kill -9 right after loading {} keys; latency is the time until the member serves again",
            row.filled.unwrap_or_default().0
        ),
        Measured::Idle(time) => format!("idle for {time:?}; CPU is per second, summed over all members"),
        Measured::Compaction { load, at_half_of } => {
            format!(
                "{load}{}, for a minute, while history is compacted in which each key was written three times",
                at_half(*at_half_of)
            )
        }
    };
    let to = match row.to {
        To::All => "",
        To::Leader => "the leader of ",
        To::Follower => "a follower of ",
    };
    let setup = row.own_cluster.unwrap_or(plan.setup());
    format!("{what}; {} connections to {to}{setup}", row.connections)
}

fn at_half(of: Option<&str>) -> String {
    of.map_or_else(String::new, |of| format!(" at half of B's rate in {of}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `--rows P1` must not select the rows P10, P13, P15 and P16, which take half an hour.
    #[test]
    fn a_group_of_rows_is_named_by_whole_words() {
        assert!(is_named("P1 put", "P1"));
        assert!(is_named("P1 put, etcd's tool", "P1 put"));
        assert!(!is_named("P10 put at 500/s, compaction", "P1"));
        assert!(is_named("P10 put at 500/s, compaction", "P10"));
    }
}
