//! Holds back a rolling update that would stop a member which the quorum needs.
//!
//! Unless its feature gate `MaxUnavailableStatefulSet` is on, the StatefulSet controller replaces pods from
//! the highest ordinal down, and waits only for those that it has replaced. With
//! `podManagementPolicy: Parallel` it ignores unready pods below them, and it never consults a disruption
//! budget. Source: `updateStatefulSet` in Kubernetes' `pkg/controller/statefulset/stateful_set_control.go`.

use std::time::Duration;

use anyhow::anyhow;
use kelson_commands::common::output::{CommandError, print};
use kelson_shared::config::urls::Url;
use tokio::time::Instant;

use super::RETRY_PAUSE;
use super::pods::{Pod, probe};

/// Consecutive rounds of probes that must allow the update while a pod is not ready. During an election no
/// pod is ready, which looks like a cluster that is down.
const ROUNDS_TO_CONFIRM: u32 = 3;

/// Waits until the pods at `urls`, which are in the order of their ordinals, can be replaced. Fails after
/// `timeout`.
#[expect(clippy::disallowed_methods, reason = "the command has no runtime between its calls")]
pub(super) fn wait_until_safe(urls: &[Url], timeout: Duration) -> Result<(), CommandError> {
    let started_at = Instant::now();
    let mut safe_rounds = 0;
    loop {
        let pods = probe(urls)?;
        let blocking_ordinals = missing_for_quorum(&pods);
        safe_rounds = if blocking_ordinals.is_empty() { safe_rounds + 1 } else { 0 };
        let ready_count = pods.iter().filter(|pod| **pod == Pod::Ready).count();
        if ready_count == pods.len() || safe_rounds >= ROUNDS_TO_CONFIRM {
            return Ok(print(&format!(
                "{ready_count} of {} pods are ready; the rolling update may begin\n",
                pods.len()
            ))?);
        }
        if !blocking_ordinals.is_empty() && started_at.elapsed() >= timeout {
            let hosts: Vec<_> = blocking_ordinals.iter().map(|ordinal| urls[*ordinal].host()).collect();
            return Err(anyhow!(
                "the rolling update would stop a member that the quorum needs, because these pods are not ready: {}. \
                 Repair them first. If this change is the repair, set the StatefulSet's updateStrategy to OnDelete, \
                 upgrade, and delete those pods. A rollback under OnDelete that keeps the size needs --no-hooks",
                hosts.join(", ")
            ).into());
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Returns the ordinals of the unready pods that make a rolling update lose the quorum; none if it is safe.
///
/// The worst moment is when the highest ready pod stops: the pods above it have been replaced and are ready
/// by then, and those below it are as they are now. A cluster without a ready pod has no quorum to lose. A
/// cluster with fewer than 3 pods that are all ready has no better moment.
fn missing_for_quorum(pods: &[Pod]) -> Vec<usize> {
    let first_stopped = pods.iter().rposition(|pod| *pod == Pod::Ready).unwrap_or(0);
    let blocking_ordinals: Vec<_> =
        (0..first_stopped).filter(|ordinal| pods[*ordinal] != Pod::Ready).collect();
    let tolerated_failures = pods.len().saturating_sub(1) / 2;
    if blocking_ordinals.len() < tolerated_failures {
        return Vec::new();
    }
    blocking_ordinals
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replaces the pods as the controller does, and returns whether it stops a ready one and leaves no
    /// quorum.
    fn loses_quorum(mut pods: Vec<Pod>) -> bool {
        (0..pods.len()).rev().any(|ordinal| {
            let was_ready = std::mem::replace(&mut pods[ordinal], Pod::Down) == Pod::Ready;
            let ready = pods.iter().filter(|pod| **pod == Pod::Ready).count();
            pods[ordinal] = Pod::Ready;
            was_ready && 2 * ready <= pods.len()
        })
    }

    #[test]
    fn exactly_the_updates_that_would_lose_the_quorum_are_held_back() {
        for size in 3..=9 {
            for bits in 0..1_u32 << size {
                let pods: Vec<_> = (0..size)
                    .map(|ordinal| [Pod::Down, Pod::Ready][(bits >> ordinal & 1) as usize])
                    .collect();
                let is_held_back = !missing_for_quorum(&pods).is_empty();
                assert_eq!(is_held_back, loses_quorum(pods.clone()), "{pods:?}");
            }
        }
    }

    #[test]
    fn a_cluster_that_can_spare_no_member_is_updated_once_all_are_ready() {
        assert!(missing_for_quorum(&[Pod::Ready]).is_empty());
        assert!(missing_for_quorum(&[Pod::Ready, Pod::Ready]).is_empty());
        assert_eq!(missing_for_quorum(&[Pod::Empty, Pod::Ready]), [0]);
    }
}
