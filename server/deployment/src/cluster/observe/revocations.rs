//! [`Revocations`]: finds the members that still accept a revoked client. No I/O.

use crate::cluster::desired::DesiredMember;
use crate::cluster::remote::facts::Facts;
use crate::setup::digest::sha256_hex;
use crate::setup::revocation;
use crate::setup::trust_log::Log;

/// The log lines of all revocations that a run knows.
#[derive(Default)]
pub(super) struct Revocations {
    pub in_directory: Log,
    /// These include the revocations that an outdated copy of the cluster directory does not have.
    pub on_machines: Log,
}

impl Revocations {
    /// Returns a revoked client that the machine with `facts` accepts. `wanted` is its member in the cluster
    /// directory.
    pub(super) fn accepted_client(&self, wanted: &DesiredMember, facts: &Facts) -> Option<String> {
        let mut all = self.in_directory.clone();
        all.merge(&self.on_machines);
        // A member that was started without the setting reads no list until its next start.
        let (variable, _) = revocation::SETTING;
        let is_unset_in_process =
            facts.environment.as_ref().is_some_and(|variables| !variables.contains_key(variable));
        if is_unset_in_process && wanted.variables.contains_key(variable) {
            return all.client_not_revoked_in(&Log::default());
        }
        // A member that was added on another git branch can have a complete list, but not all lines.
        let has_complete_list =
            wanted.contradictions.iter().all(|contradiction| contradiction.file != revocation::FILE)
                && (wanted.files.get(revocation::FILE))
                    .is_some_and(|list| facts.digests.get(revocation::FILE) == Some(&sha256_hex(list)));
        let mut in_effect = facts.trust_log.clone();
        if has_complete_list {
            in_effect.merge(&self.in_directory);
        }
        all.client_not_revoked_in(&in_effect)
    }
}
