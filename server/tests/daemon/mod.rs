//! The `kelson` process as service managers, scripts and clients see it: flags, exit codes, ports, signals, data.

mod auth;
mod chains;
mod command_line;
mod common_names;
mod config_file;
mod descriptors;
mod dev;
mod discovery;
mod embedded;
mod gateway;
mod kubeadm;
mod life;
mod names;
mod open_peers;
mod openssl;
mod pki;
mod process;
mod refusals;
mod secrets;
mod secure;
mod self_add;
mod sockets;
mod stalled_log;
mod status;
mod traces;
