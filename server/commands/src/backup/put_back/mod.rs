//! What `put-back` and `undo` share, for an archive and for a snapshot: giving keys their former values in a
//! running cluster.
//!
//! `moment.rs` plans a `put-back`, and `undo/` plans an `undo`. `report.rs` prints either plan, and `job.rs`
//! checks and writes it. Each write is guarded by the mod revision that the plan has seen. A key that already
//! has its old value is left alone, so both commands are safe to repeat.
//!
//! Kubernetes reacts to the writes, so these checks come first:
//!
//! | file | finds |
//! |---|---|
//! | `terminating.rs` | objects that are marked for deletion, or whose namespace or CRD is |
//! | `orphans.rs` | written objects whose owner or claim is gone |
//! | `recreated.rs` | objects in the cluster that depend on a uid which a write would change or delete |
//! | `deleted.rs` | deleted objects that have a finalizer or contents |
//! | `definitions.rs` | custom objects in a version that their CRD lacks |
//! | `encryption.rs`, `provenance.rs` | values that kube-apiserver may be unable to decrypt |
//! | `controllers.rs` | a controller manager that would act between two transactions; in a cluster directory, it stops that |

mod cluster;
mod controllers;
mod definitions;
mod deleted;
mod encryption;
mod findings;
mod job;
pub(crate) mod moment;
mod order;
mod orphans;
mod outlook;
mod plan;
mod provenance;
mod recreated;
mod report;
mod selection;
mod terminating;
pub(crate) mod undo;

pub(crate) use self::cluster::{Cluster, Position};
pub(crate) use self::findings::Origin;
pub(crate) use self::selection::{Selection, SelectionFlags};
