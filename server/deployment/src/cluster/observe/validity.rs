//! Compares the dates of certificates with the clock of the machine that will use them. No I/O.
//!
//! The workstation's clock cannot be used for this check. It set the certificate's dates, so a certificate
//! looks valid on the workstation even if that clock is wrong.

use time::{Duration, OffsetDateTime};

use crate::cluster::desired::DesiredMember;
use crate::cluster::remote::facts::Facts;
use crate::setup::certificate::{self, Certificate};
use crate::setup::contradictions::expires_before;
use crate::setup::trust_log::Change;

/// The least difference between two clocks for which a message blames one of them.
const NOTABLE_SKEW: Duration = Duration::HOUR;

/// Returns why the machine must not get the certificates of `member` in place of those that work. The member
/// would load them within seconds. `directory` is the path of the cluster directory, quoted for a shell.
pub(super) fn obstacle_to_delivery(member: &DesiredMember, facts: &Facts, directory: &str) -> Option<String> {
    let now = facts.now();
    let of_own_certificate = |path: &String| {
        let delivered = Certificate::first_in(member.file_at(path)?)?;
        let installed = installed_certificate(facts, path)?;
        if now < installed.start() || installed.expiry() <= now {
            None
        } else if now < delivered.start() {
            Some(not_valid_yet(
                &format!("the cluster directory's {path}"),
                delivered.start(),
                facts,
                directory,
            ))
        } else if delivered.expiry() <= now {
            // The machine's certificate was renewed by release 0.8.0 or by another CA, which `trust.log` does
            // not record.
            Some(format!(
                "its host has a valid {path}, but the copy in the cluster directory has expired. {}Run \
                 'kelson cluster pull {directory}', and then run this command again",
                wrong_clock(facts).map(|finding| finding + ". ").unwrap_or_default()
            ))
        } else {
            undoes_logged_renewal(member, &delivered, &installed).then(|| {
                format!(
                    "the cluster directory's {path} is older than the renewal that trust.log records and \
                     that its host has. A git merge can cause this. Regenerate the file with 'kelson certs \
                     renew {directory}', or fetch the host's copy with 'kelson cluster pull {directory}'"
                )
            })
        }
    };
    // A CA of the operator's own may be put into a bundle ahead of its time on purpose.
    let of_bundle = |path: &String| {
        let installed = Certificate::all_in(facts.needed_files.get(path)?);
        let is_premature =
            |ca: &Certificate| ca.is_kelsons_ca() && now < ca.start() && !installed.contains(ca);
        let ca = Certificate::all_in(member.file_at(path)?).into_iter().find(is_premature)?;
        Some(not_valid_yet(&format!("the new CA in {path}"), ca.start(), facts, directory))
    };
    let mut own_paths = member.key_pairs.iter().map(|(path, _)| path);
    own_paths.find_map(of_own_certificate).or_else(|| member.trust_files.iter().find_map(of_bundle))
}

/// Whether `delivered` would replace a newer certificate whose renewal is in the cluster directory's own log.
fn undoes_logged_renewal(member: &DesiredMember, delivered: &Certificate, installed: &Certificate) -> bool {
    let installed_expiry = installed.expiry().unix_timestamp();
    let is_its_renewal =
        |change| matches!(change, Change::Renewed { expiry, .. } if expiry == installed_expiry);
    delivered.is_from_kelsons_ca()
        && expires_before(delivered, installed_expiry)
        && member.log().changes().any(is_its_renewal)
}

/// Returns why `member` could not start with the certificates that its machine should have.
pub(super) fn obstacle_to_start(member: &DesiredMember, facts: &Facts, directory: &str) -> Option<String> {
    member.key_pairs.iter().find_map(|(path, _)| {
        let delivered_certificate = member.file_at(path).and_then(Certificate::first_in);
        let certificate = delivered_certificate.or_else(|| installed_certificate(facts, path))?;
        if facts.now() < certificate.start() {
            return Some(not_valid_yet(&format!("its certificate {path}"), certificate.start(), facts, directory));
        }
        (certificate.expiry() <= facts.now()).then(|| {
            format!(
                "its certificate {path} expired on {}. {}First renew it. With the CAs of 'kelson init', run 'kelson certs renew \
                 {directory} && kelson cluster apply {directory}', which needs no quorum",
                certificate.expiry().date(),
                wrong_clock(facts).map(|finding| finding + ". ").unwrap_or_default()
            )
        })
    })
}

/// Returns the certificate that the machine has at the absolute `path`.
pub(super) fn installed_certificate(facts: &Facts, path: &str) -> Option<Certificate> {
    Certificate::first_in(facts.needed_files.get(path)?)
}

/// Explains that `subject`, which is valid from `start`, is not valid yet on the machine with `facts`.
pub(super) fn not_valid_yet(subject: &str, start: OffsetDateTime, facts: &Facts, directory: &str) -> String {
    let cause = wrong_clock(facts).unwrap_or_else(|| {
        "The clock of the workstation that issued it was probably ahead. Correct that clock".to_owned()
    });
    format!(
        "{subject} is not valid before {}, and the time on the member's host is {}. {cause}. Then issue each \
         certificate with a wrong date again, for example with 'kelson certs renew {directory}'",
        format_time(start),
        format_time(facts.now())
    )
}

/// Describes the difference between the clocks of the workstation and of the machine, if it is notable.
fn wrong_clock(facts: &Facts) -> Option<String> {
    let skew = certificate::now() - facts.now();
    (skew.abs() >= NOTABLE_SKEW).then(|| {
        format!(
            "This workstation's clock is {:.0} hours {} that host's. Correct the clock that is wrong",
            skew.abs() / Duration::HOUR,
            if skew.is_positive() { "ahead of" } else { "behind" }
        )
    })
}

fn format_time(time: OffsetDateTime) -> String {
    format!("{} {:02}:{:02} UTC", time.date(), time.hour(), time.minute())
}
