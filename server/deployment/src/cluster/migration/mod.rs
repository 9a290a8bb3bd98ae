//! Migrates a whole cluster from etcd to Kelson for `kelson cluster adopt`, or rolls it back for `leave`.
//!
//! A run is one loop: observe all machines, decide one step, and take that step on several machines at once.
//! `host_migration` does the work on each machine. A failed migration is rolled back by the same rules as
//! `leave`. `docs/internals/cluster-commands.md` explains why those rules lose no write.
//!
//! Each module imports only those in the rows below it.
//!
//! | module | job |
//! |---|---|
//! | `run` | the loop, and the steps |
//! | `checks`, `hashes` | what must hold before etcd or Kelson stops |
//! | `api_servers`, `interruption`, `outage` | restores kube-apiserver, answers Ctrl-C, and estimates the outage |
//! | `fleet` | finds the members' machines, and observes them |
//! | `decide` | chooses the next step, without I/O |

pub(super) mod api_servers;
pub(super) mod checks;
pub(super) mod decide;
pub(super) mod fleet;
pub(super) mod hashes;
mod interruption;
pub(super) mod outage;
pub(super) mod run;
