//! One host's part of the migration from etcd to Kelson, and of its rollback. All of this runs as root on
//! that host.
//!
//! It has two entry points. `kelson-move` calls `script.rs`, and `kelson cluster` calls `agent.rs` over ssh:
//! for `adopt` and `leave`, and to start and stop a static pod.
//!
//! Every change is safe to repeat, and data is only ever renamed. While the data is on its way, neither
//! server starts at boot, because a server that finds an empty directory would bootstrap an empty cluster.
//!
//! Each module imports only those in the rows below it.
//!
//! | module | job |
//! |---|---|
//! | `script`, `agent` | the two entry points |
//! | `host` | finds the member, whichever manager runs it, and reports its state |
//! | `service`, `pod` | the checks and the changes under systemd, and for kubeadm's static pod |
//! | `conversion`, `inspection`, `shadow` | runs `kelson leave`, `check-adoption` and `shadow` |
//! | `runnable` | checks that a server can be installed, and that etcd accepts its settings |
//! | `client` | calls the machine's member |
//! | `unit_settings` | the settings with which etcd's unit would start |
//! | `unit_text` | the files of a unit |
//! | `invocation` | the flags and the variables of a server |
//! | `unit`, `account`, `process`, `paths`, `system` | systemd, users, `/proc`, files and other programs |
//! | `protocol` | the requests to the agent, and its replies |

mod account;
pub mod agent;
mod client;
mod conversion;
mod host;
mod inspection;
mod invocation;
mod paths;
mod pod;
mod process;
pub mod protocol;
mod runnable;
pub mod script;
mod service;
mod shadow;
mod system;
mod unit;
mod unit_settings;
mod unit_text;

pub(super) use self::invocation::environment_file;
pub(super) use self::unit::is_name_for_etcd;
