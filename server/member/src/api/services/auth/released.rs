//! Functions that release 0.1.0 has made public, and that Kelson itself no longer calls. They must keep
//! working.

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
