//! Backups, restores and the way from etcd and back, with real processes and files.
//!
//! The ignored tests need etcd: set `KELSON_ETCD_DIR` to a directory with `etcd`, `etcdctl` and `etcdutl`,
//! and pass `--ignored`. `.ci/fetch-etcd reference` builds those of etcd 3.7 in `target/peers`. The tests
//! named `*any_version*` also run with 3.4 to 3.6, which `.ci/fetch-etcd old` puts in `target/peers/3.4` and
//! so on. Those in `archive/`
//! also need the programs that `.ci/fetch-archive-tools` puts in `target/peers`.

mod adoption;
mod archive;
mod auth;
mod blank_sector;
mod check;
mod data;
mod endpoints;
mod failed_calls;
mod freshness;
mod histories;
mod input;
mod inspect;
mod leases;
mod leave;
mod manual;
pub mod member;
mod namesakes;
mod objects;
mod owners;
mod passwords;
mod plaintext;
mod put_back;
mod replace;
mod rescue;
mod restore;
mod revisions;
mod round_trips;
mod save;
mod schedule;
mod shadow;
mod shadow_process;
mod short_move;
mod slips;
mod storage;
mod tools;
mod traffic;
mod undo;
mod wal_dir;
