//! The manual's recovery procedures, run on real members while recorded clients read and write.
//!
//! A seed chooses the members, the start orders, and the kills between the steps. Each procedure also runs
//! with the slips that operators make. Every member must then serve correctly, which the history checkers
//! decide, or exit with a message that says why.
//!
//! Where a procedure loses writes by design, the test checks that the cluster kept at least what the manual
//! promises, and removes the later calls from the history.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `KELSON_SEED` | the first seed | 1 |
//! | `KELSON_PROCEDURE_SEEDS` | seeds per test | 1 |
//! | `KELSON_BIN` | server binary | the `kelson` of this build |
//! | `KELSON_ETCD_DIR` | directory with `etcd`, for the ignored tests | none |

mod adopt;
mod clients;
mod copies;
mod doctor;
mod drill;
mod force;
mod leave;
mod replace;
mod snapshots;
mod tool;
mod verdict;
