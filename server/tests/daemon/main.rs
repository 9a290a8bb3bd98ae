//! The `kelson` process as service managers, scripts and clients see it: flags, exit codes, ports, signals, data.

mod chains;
mod command_line;
mod descriptors;
mod gateway;
mod kubeadm;
mod life;
mod pki;
mod process;
mod refusals;
mod secure;
mod stalled_log;
