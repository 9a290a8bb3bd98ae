//! The `kelson` process as service managers, scripts and clients see it: flags, exit codes, ports, signals,
//! data.

mod admin;
mod auth;
mod chains;
mod client_certificates;
#[cfg(target_os = "linux")]
mod cold_reads;
mod command_line;
mod common_names;
mod completion;
mod config_file;
#[cfg(target_os = "linux")]
mod descriptors;
mod dev;
#[cfg(target_os = "linux")]
mod dev_terminal;
mod discovery;
mod embedded;
mod gateway;
#[cfg(target_os = "linux")]
mod joining;
mod keys;
mod kubeadm;
mod life;
mod ml_dsa;
#[cfg(target_os = "linux")]
mod names;
mod open_clients;
mod open_peers;
mod openssl;
mod pki;
#[cfg(target_os = "linux")]
mod pod_settings;
mod portable;
mod process;
mod refusals;
mod secrets;
mod secure;
mod self_add;
mod setup;
mod sockets;
#[cfg(target_os = "linux")]
mod stalled_log;
pub mod status;
#[cfg(target_os = "linux")]
mod terminal;
mod traces;
#[cfg(target_os = "linux")]
mod tutorial;
