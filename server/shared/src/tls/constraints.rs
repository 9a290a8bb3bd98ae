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

/// Where a name lies in relation to one subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Inside,
    Outside,
    /// The name or the subtree is not plainly formed. That counts against the name in both kinds of list.
    Unclear,
    /// The subtree constrains another kind of name.
    Unrelated,
}

/// A name must be inside a permitted subtree if there is one of its kind, and outside all excluded ones.
fn is_allowed(
    name: &GeneralName<'_>,
    permitted: &[GeneralSubtree<'_>],
    excluded: &[GeneralSubtree<'_>],
) -> bool {
    let is_unconstrained = permitted.iter().all(|subtree| place(name, subtree) == Place::Unrelated);
    let is_permitted = permitted.iter().any(|subtree| place(name, subtree) == Place::Inside);
    let is_excluded =
        excluded.iter().any(|subtree| matches!(place(name, subtree), Place::Inside | Place::Unclear));
    (is_unconstrained || is_permitted) && !is_excluded
}

fn place(name: &GeneralName<'_>, subtree: &GeneralSubtree<'_>) -> Place {
    match (name, &subtree.base) {
        (GeneralName::URI(uri), GeneralName::URI(base)) => place_of_uri(uri, base),
        (GeneralName::RFC822Name(mailbox), GeneralName::RFC822Name(base)) => place_of_mailbox(mailbox, base),
        (GeneralName::Invalid(..), _) | (_, GeneralName::Invalid(..)) => Place::Unclear,
        _ => Place::Unrelated,
    }
}

fn place_of_uri(uri: &str, base: &str) -> Place {
    host_of(uri).map_or(Place::Unclear, |host| place_of_domain(host, base))
}

fn host_of(uri: &str) -> Option<&str> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    match authority.split_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => Some(host),
        _ => Some(authority),
    }
}

fn place_of_mailbox(mailbox: &str, base: &str) -> Place {
    let is_quoted = mailbox.contains(['"', '\\']);
    let Some((local, domain)) = mailbox.split_once('@').filter(|_| !is_quoted) else {
        return Place::Unclear;
    };
    match base.split_once('@') {
        // Such a subtree is a single mailbox.
        Some((only, base)) => match place_of_domain(domain, base) {
            Place::Inside if local != only || domain.len() != base.len() => Place::Outside,
            place => place,
        },
        None => place_of_domain(domain, base),
    }
}

/// As in Go, `a.test` covers itself and its subdomains, and `.a.test` only its subdomains.
fn place_of_domain(domain: &str, base: &str) -> Place {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if !domain.split('.').all(is_label) || domain.parse::<std::net::IpAddr>().is_ok() {
        return Place::Unclear;
    }
    match domain.to_ascii_lowercase().strip_suffix(&base.to_ascii_lowercase()) {
        Some(rest) if base.is_empty() || base.starts_with('.') || rest.is_empty() || rest.ends_with('.') => {
            Place::Inside
        }
        _ => Place::Outside,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lie_within_a_constraint_label_by_label() {
        for (uri, base, verdict) in [
            ("spiffe://A.test/x", "a.test", Place::Inside),
            ("spiffe://b.a.test:1", ".a.test", Place::Inside),
            ("spiffe://a.test", ".a.test", Place::Outside),
            ("spiffe://ba.test", "a.test", Place::Outside),
            ("spiffe://b.test/a.test", "a.test", Place::Outside),
            ("spiffe://a.test:x@b.test", "a.test", Place::Unclear),
            ("spiffe://a.test.", "a.test", Place::Unclear),
            ("spiffe://10.0.0.1", "1", Place::Unclear),
            ("urn:x://a.test", "a.test", Place::Unclear),
        ] {
            assert_eq!(place_of_uri(uri, base), verdict, "{uri}");
        }
        for (mailbox, base, verdict) in [
            ("x@b.a.test", "a.test", Place::Inside),
            ("x@A.test", "x@a.test", Place::Inside),
            ("x@b.a.test", "x@a.test", Place::Outside),
            ("y@a.test", "x@a.test", Place::Outside),
            ("x@b.test@a.test", "a.test", Place::Unclear),
        ] {
            assert_eq!(place_of_mailbox(mailbox, base), verdict, "{mailbox}");
        }
    }
}
