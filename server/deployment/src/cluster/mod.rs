//! `kelson cluster`: makes the machines of a cluster match its cluster directory, and changes or recovers
//! that cluster.
//!
//! # The loop
//!
//! The commands are reconciliation loops, like Kubernetes controllers. A subcommand edits the desired state
//! in the cluster directory, or states a [`Goal`](world::Goal). It then repeats three phases:
//!
//! 1. **Observe** every machine over SSH, and every member on its client port.
//! 2. **Decide** on one step. This is a pure function of the observation, the goal and the run's own history.
//! 3. **Act**: carry out that step.
//!
//! For example, `kelson cluster apply DIR --set ETCD_QUOTA_BACKEND_BYTES=8GiB` changes a cluster of the three
//! voters m0, m1 and m2, whose leader is m0. A step names a machine by its index:
//!
//! | round | observation | step |
//! |--:|---|---|
//! | 1 | All members have the old quota, and m0 and m2 are a quorum without m1. | `Deliver(1)` |
//! | 2 | The machine of m1 has the new file, but the process has the old quota. | `Start(1)` |
//! | 3 | m1 is healthy with the new quota, so it needs no rollback. | `DropFallback(1)` |
//! | 4 | m2 is the next follower with the old quota. | `Deliver(2)` |
//! | 5 | The process of m2 has the old quota. | `Start(2)` |
//! | 6 | m2 is healthy with the new quota. | `DropFallback(2)` |
//! | 7 | Only the leader is left. It goes last, so that the leadership moves only once. | `Deliver(0)` |
//! | 8 | The process of m0 has the old quota. | `Start(0)` |
//! | 9 | m0 is healthy with the new quota. | `DropFallback(0)` |
//!
//! After each start, the decision is to wait until that member is healthy. After round 9 nothing differs from
//! the cluster directory, and the run ends. This design has three consequences:
//!
//! * **An interrupted command is simply run again.** If the operator presses Ctrl-C after round 2, the next
//!   `apply` observes the same state as round 3, and continues from there. The loop saves its progress
//!   between runs only for a recovery.
//! * **A failure changes the next decision.** If m1 exits with the new setting, round 3 decides `RollBack(1)`
//!   instead, and the run ends before it touches m2 or m0.
//! * **The plan uses the same rules as the run.** The *plan* is the list of steps that the operator confirms
//!   beforehand. It comes from the same decision function, run on a simulated cluster in which every step
//!   succeeds. So if the rules would refuse to continue halfway, the command refuses before it changes
//!   anything.
//!
//! `decide/tests/example.rs` checks this example. `decide/mod.rs` lists the safety rules, and
//! `docs/internals/formats.md` the files that the commands keep.
//!
//! # Terms
//!
//! * The *cluster directory* is the directory that `kelson init` writes on the operator's *workstation*. It
//!   is the desired state. Each operator may have a copy, which `pull` brings up to date.
//! * A *machine* is the host of one member. It is *reachable* if it responds over SSH, and belongs to this
//!   cluster or to none.
//! * A command's *scope* is the part of the cluster directory that the command deploys.
//! * To *plan* a change of the cluster directory is to stage it in memory, which is unrelated to the plan of
//!   steps above. Reads see the staged change, but only `Directory::commit` writes it to disk.
//! * The *world* is the observed state of all machines. A *view* is one member's status report.
//! * A member is *healthy*, or *serves*, if it has just completed a linearizable read. That proves that it
//!   has a quorum.
//! * A *delivery* deploys files to a machine, and restarts nothing.
//! * A *recovery* is `restore` or `recover`. It has *switched* once no machine has the old data in place.
//!
//! # Modules
//!
//! Each module imports only those in the rows below it.
//!
//! | module | job |
//! |---|---|
//! | `commands` | the command lines, and each command's change to the cluster directory |
//! | `pause` | stops kube-controller-manager for `undo` and `put-back` |
//! | `migration` | `adopt` and `leave`, which have their own loop and rules |
//! | `run` | the confirmation, the locks and the loop |
//! | `preflight`, `notices`, `ending` | the checks before the first step, the plan's warnings, and the end of a run |
//! | `peer_access` | revokes the peer certificates of former members |
//! | `act`, `reboot`, `passwords` | carries out one step |
//! | `plan`, `forecast` | predicts the steps, and shows them |
//! | `decide` | chooses the next step, without I/O |
//! | `deployments` | the record of what was deployed, which tells a new edit from an outdated copy |
//! | `observe` | gathers what the machines and the members report |
//! | `remote` | SSH, the script that runs on a machine, and the calls to a member |
//! | `desired` | reads and validates the cluster directory |
//! | `world` | the types that `decide` reads and returns |

mod act;
mod commands;
mod decide;
mod deployments;
mod desired;
mod ending;
mod forecast;
mod migration;
mod notices;
mod observe;
mod passwords;
mod pause;
mod peer_access;
mod plan;
mod preflight;
mod reboot;
mod remote;
mod run;
mod world;

pub use self::commands::{Command, run};
pub use self::pause::pause_controllers;
