//! Three real members on loopback with their data on a real disk: killed, stopped, left behind, cut off,
//! damaged.
//!
//! The promises checked are those of a store one may rely on: what was acknowledged is there afterwards,
//! exactly once and on every member alike; a change of leader is no error; a member with damaged data says so
//! and stays away.
//!
//! The defaults are short; `cargo xtask long --only cluster` raises them. The environment sets:
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `KELSON_BIN` | server binary | the `kelson` of this build |
//! | `KELSON_TEST_DIR` | where data directories are made | cargo's scratch space |
//! | `KELSON_KEEP_DATA` | set: data and logs stay after the test | unset |
//! | `KELSON_KILL_ROUNDS` | rounds of each kind of kill -9 | 1 |
//! | `KELSON_MOVE_SECONDS` | length of the run with moved leaders, in s | 4 |
//! | `KELSON_LEADER_KILLS` | leaders killed under pinned clients | 1 |
//! | `KELSON_MEMBER_FLIPS` | bits flipped in each kind of file | 4 |
//! | `KELSON_FAIL_POINT_STRIDE` | a member is killed at every n-th fail point; 1 tests all | 3 |
//! | `KELSON_QUOTA_LONG` | set: a writer goes through ten times a quota of 256 MiB, in 17 minutes | unset |
//! | `KELSON_SEED` | where the bits are flipped | 1 |
//! | `ETCD` | an etcd binary, measured with the same driver | none |

mod bootstrap;
mod changes;
mod cut_off;
mod damage;
mod divergence;
mod doctor;
mod downgrade;
mod fail_points;
mod forced;
mod give_way;
mod histories;
mod kills;
mod late_claim;
mod leader_changes;
mod lease_checkpoints;
mod left_behind;
mod load;
mod long_apply;
mod lost_disk;
mod members;
mod membership;
mod missing_files;
mod near_quota;
#[cfg(target_os = "linux")]
mod netns;
mod offline;
mod older_peers;
#[cfg(target_os = "linux")]
mod partition;
mod peer_port;
mod prefix_quota;
mod pulse;
mod quota_alarm;
mod raised;
mod removal;
mod replicas;
mod runaway;
mod self_heal;
mod settings;
#[cfg(target_os = "linux")]
mod sites;
mod slow_apply_leases;
#[cfg(target_os = "linux")]
mod small_volume;
mod verdict;
mod waiting;
mod without_quorum;
mod writer;
