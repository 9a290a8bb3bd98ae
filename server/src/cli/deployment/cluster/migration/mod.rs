//! Migrates a whole cluster from etcd to Kelson, or back, for `kelson cluster adopt` and `leave`.
//!
//! A run is one loop: observe all machines, decide one step, and take it on several machines at once. The
//! undo of a failed adoption and `leave` are the same rules. `docs/internals/cluster-commands.md` explains
//! why they lose no write.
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
