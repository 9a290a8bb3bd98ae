//! Hashes a new password as etcd does.

use kelson_storage::auth::Secret;

use crate::rpc::errors::{ClientError, Code};

/// bcrypt uses this many bytes of a password.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// Returns a salted hash in the form that etcd writes. It blocks. `cost` must be within 4 to 31.
pub fn hash_password(password: &str, cost: u32) -> Result<Secret, ClientError> {
    check_length(password)?;
    let hash = bcrypt::hash_with_result(password, cost)
        .map_err(|_| ClientError::other(Code::Internal, "bcrypt: cannot draw a salt"))?;
    Ok(Secret::new(hash.format_for_version(bcrypt::Version::TwoA).as_bytes()))
}

pub fn check_length(password: &str) -> Result<(), ClientError> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(ClientError::other(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
    }
    Ok(())
}
