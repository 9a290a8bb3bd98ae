//! Name constraints on URIs and email addresses (RFC 5280, 4.2.1.10), which the CAs of SPIFFE have.
//!
//! webpki evaluates the constraints on DNS names and IP addresses, and refuses any chain to which one of
//! these two kinds applies. A name that is not plainly formed violates every constraint of its kind.

use x509_parser::prelude::{GeneralName, GeneralSubtree, X509Certificate};

use super::refusal::Defect;

/// Checks the URIs and email addresses of the certificates `below` against the constraints of `issuer`.
pub(super) fn check(issuer: &X509Certificate<'_>, below: &[X509Certificate<'_>]) -> Result<(), Defect> {
    let Some(constraints) = issuer.name_constraints()? else {
        return Ok(());
    };
    let permitted = constraints.value.permitted_subtrees.as_deref().unwrap_or_default();
    let excluded = constraints.value.excluded_subtrees.as_deref().unwrap_or_default();
    for certificate in below {
        let extension = certificate.subject_alternative_name()?;
        for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
            if !is_allowed(name, permitted, excluded) {
                return Err(Defect::NameNotPermitted(name.to_string()));
            }
        }
    }
    Ok(())
}

fn is_allowed(
    name: &GeneralName<'_>,
    permitted: &[GeneralSubtree<'_>],
    excluded: &[GeneralSubtree<'_>],
) -> bool {
    // For each subtree of the name's kind, whether the name lies in it; `None` if that cannot be decided.
    let verdicts = |subtrees: &[GeneralSubtree<'_>]| -> Vec<Option<bool>> {
        let verdict = |subtree: &GeneralSubtree<'_>| match (name, &subtree.base) {
            (GeneralName::URI(uri), GeneralName::URI(base)) => Some(uri_within(uri, base)),
            (GeneralName::RFC822Name(mailbox), GeneralName::RFC822Name(base)) => {
                Some(mailbox_within(mailbox, base))
            }
            (GeneralName::Invalid(..), _) | (_, GeneralName::Invalid(..)) => Some(None),
            _ => None,
        };
        subtrees.iter().filter_map(verdict).collect()
    };
    let permitted = verdicts(permitted);
    (permitted.is_empty() || permitted.contains(&Some(true)))
        && verdicts(excluded).iter().all(|verdict| *verdict == Some(false))
}

fn uri_within(uri: &str, base: &str) -> Option<bool> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    let host = match authority.split_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    };
    domain_within(host, base)
}

fn mailbox_within(mailbox: &str, base: &str) -> Option<bool> {
    let is_quoted = mailbox.contains(['"', '\\']);
    if is_quoted {
        return None;
    }
    let (local, domain) = mailbox.split_once('@')?;
    match base.split_once('@') {
        Some((only, base)) => {
            Some(domain_within(domain, base)? && local == only && domain.len() == base.len())
        }
        None => domain_within(domain, base),
    }
}

/// As in Go, `a.test` covers itself and its subdomains, and `.a.test` only its subdomains.
fn domain_within(domain: &str, base: &str) -> Option<bool> {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if !domain.split('.').all(is_label) || domain.parse::<std::net::IpAddr>().is_ok() {
        return None;
    }
    let domain = domain.to_ascii_lowercase();
    let rest = domain.strip_suffix(&base.to_ascii_lowercase());
    Some(rest.is_some_and(|rest| {
        base.is_empty() || base.starts_with('.') || rest.is_empty() || rest.ends_with('.')
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lie_within_a_constraint_label_by_label() {
        for (uri, base, verdict) in [
            ("spiffe://A.test/x", "a.test", Some(true)),
            ("spiffe://b.a.test:1", ".a.test", Some(true)),
            ("spiffe://a.test", ".a.test", Some(false)),
            ("spiffe://ba.test", "a.test", Some(false)),
            ("spiffe://b.test/a.test", "a.test", Some(false)),
            ("spiffe://a.test:x@b.test", "a.test", None),
            ("spiffe://a.test.", "a.test", None),
            ("spiffe://10.0.0.1", "1", None),
            ("urn:x://a.test", "a.test", None),
        ] {
            assert_eq!(uri_within(uri, base), verdict, "{uri}");
        }
        for (mailbox, base, verdict) in [
            ("x@b.a.test", "a.test", Some(true)),
            ("x@A.test", "x@a.test", Some(true)),
            ("x@b.a.test", "x@a.test", Some(false)),
            ("y@a.test", "x@a.test", Some(false)),
            ("x@b.test@a.test", "a.test", None),
        ] {
            assert_eq!(mailbox_within(mailbox, base), verdict, "{mailbox}");
        }
    }
}
