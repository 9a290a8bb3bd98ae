//! `kelson cluster`: makes the machines of a cluster match its directory, and changes or recovers that
//! cluster.
//!
//! Every subcommand plans a change of the directory, or states a [`Goal`](world::Goal), and then runs one
//! loop: observe, decide one step, act. The loop keeps almost nothing, so the remedy for any interruption is
//! to run the command again. `docs/internals/cluster-commands.md` lists the rules that it keeps.
//!
//! The code uses these terms:
//!
//! * The *directory* is the one that `kelson init` writes on the workstation. It is the desired state,
//!   but only one of several copies, which `pull` brings up to date.
//! * A command's *scope* is the part of the directory that it delivers.
//! * To *plan* a change of the directory is to stage it. Reads see the change, and only `Directory::commit`
//!   writes it.
//! * The *world* is the observed state of all machines. A *view* is one member's status report within that
//!   state.
//! * A machine was *asked* if it has responded over ssh, and belongs to this cluster or to none.
//! * A member *serves* if it has just completed a linearizable read, which proves that it has a quorum.
//! * A *delivery* installs files on a machine, and restarts nothing.
//! * The *founding* is the bootstrap of the cluster from empty members.
//! * A *recovery* is `restore` or `recover`. It has *switched* once no machine has the old data in place.
//!
//! Each module imports only those in the rows below it.
//!
//! | module | job |
//! |---|---|
//! | `commands` | the command lines, and each command's change to the directory |
//! | `migration` | the loop and the rules of `adopt` and `leave`, which are their own |
//! | `run` | the question, the locks and the loop |
//! | `preflight`, `notices`, `ending` | the checks before the first step, the plan's warnings, and the end of a run |
//! | `act`, `reboot` | carries out one step |
//! | `plan`, `forecast` | predicts the steps, and shows them |
//! | `decide` | chooses the next step, without I/O |
//! | `observe` | gathers what the machines and the members report |
//! | `remote` | ssh, the script that runs on a machine, and the calls to a member |
//! | `desired` | reads and validates the directory |
//! | `world` | the types that `decide` reads and returns |

mod act;
mod commands;
mod decide;
mod desired;
mod ending;
mod forecast;
mod migration;
mod notices;
mod observe;
mod plan;
mod preflight;
mod reboot;
mod remote;
mod run;
mod world;

pub(crate) use self::commands::GROUP;
