//! etcd's API as both of its sides see it: the errors, the conversion of messages, and a client.

pub mod client;
pub mod convert;
pub mod errors;
pub mod password_hash;
