//! Who may connect and what they may do: TLS for clients and peers, tokens, passwords and the audit log.

pub(crate) mod auth;
