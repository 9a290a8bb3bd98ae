//! Migrates a whole cluster from etcd to Kelson for `kelson cluster adopt`, or rolls it back for `leave`.
//!
//! A run is one loop: observe all machines, decide one step, and take that step on several machines at once.
//! `host_migration` does the work on each machine. A failed migration is rolled back by the same rules as
//! `leave`. `decide/back.rs` explains why those rules lose no write. These hold too:
//!
//! * etcd stops only after every machine has passed every check. A run that finds an interrupted migration
//!   first returns to etcd, and then checks again.
//! * Only one server can start on a machine. Each unit has a drop-in that blocks it while the other is in
//!   charge, and a static pod has only one manifest.
//! * An empty etcd is never mistaken for the cluster. While any machine runs Kelson, a machine whose etcd no
//!   migration has touched counts as lost.
//! * A run ends. It tries each step once on a machine, and turns to the other server at most once.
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
