//! Makes sure that no run leaves a node without its kube-apiserver.
//!
//! The agent parks kube-apiserver's manifest while it replaces the store's pod, and restores it together with
//! the store's. That leaves three gaps:
//!
//! * A member stays stopped. [`restore`] covers this at the end of each run.
//! * An earlier run was interrupted between the two manifests. [`restore_leftovers`] covers this at the start
//!   of the next run, which may find nothing else to do.
//! * The node is unreachable, or the user interrupts the run. Then the run prints how to do it by hand.

use super::fleet::Fleet;
use crate::cluster::run::tell;
use crate::host_migration::protocol::{ApiServer, Request, State};

fn is_parked(state: &State) -> bool {
    state.api_server == ApiServer::Parked
}

/// Restores kube-apiserver on all nodes that respond. The run must hold their locks.
pub(super) fn restore(fleet: &mut Fleet) {
    let machines = fleet.world().matching(is_parked);
    restore_on(fleet, &machines);
}

/// Restores kube-apiserver on the nodes whose store is not halted.
pub(crate) fn restore_leftovers(fleet: &mut Fleet) -> anyhow::Result<()> {
    let leftovers =
        |fleet: &Fleet| fleet.world().matching(|state| is_parked(state) && state.in_charge.is_some());
    if !leftovers(fleet).is_empty() {
        fleet.lock()?;
        let machines = leftovers(fleet);
        restore_on(fleet, &machines);
    }
    Ok(())
}

fn restore_on(fleet: &mut Fleet, machines: &[usize]) {
    if machines.is_empty() {
        return;
    }
    // The manifests are restored even if the output is gone.
    let _ = tell(&format!("==> Restore kube-apiserver on {}.", fleet.world().names(machines)));
    // After a failure, the manifest is still parked, and the site prints the advice when it is dropped.
    fleet.on(machines, |site| site.agent()?.change::<()>(Request::RestoreApiServer));
    fleet.observe();
}
