//! The Auth service. `login.rs` is Authenticate, `changes.rs` has the RPCs that change users and roles, and
//! `queries.rs` those that read them.

mod changes;
mod login;
mod queries;

pub use self::changes::*;
pub use self::login::authenticate;
pub use self::queries::*;
use crate::rpc::errors::ClientError;

/// Whether `path` is a method of this service that is not served. There is none; release 0.1.0 had some.
#[doc(hidden)]
pub fn is_method(_path: &str) -> bool {
    false
}

/// The error that release 0.1.0 returned for such a method.
#[doc(hidden)]
pub fn not_offered() -> ClientError {
    ClientError::unimplemented("etcdserver: authentication is not implemented")
}
