//! Backups, restores and the way from etcd and back, with real processes and files.
//!
//! The ignored tests need etcd: set `KELSON_ETCD_DIR` to a directory with `etcd`, `etcdctl` and `etcdutl`, and pass
//! `--ignored`. `.ci/fetch-etcd reference` builds those of etcd 3.7 in `target/peers`. The tests named `*any_version*`
//! also run with 3.4 to 3.6; with 3.6 the directory must also have `etcdutl-3.7`.

mod adoption;
mod auth;
mod data;
mod freshness;
mod input;
mod leases;
mod manual;
mod member;
mod rescue;
mod restore;
mod revisions;
mod round_trips;
mod schedule;
mod tools;
mod wal_dir;
