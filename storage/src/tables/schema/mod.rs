//! Record encodings.

pub(super) mod counts;
pub(crate) mod fields;
pub(super) mod lease;
pub(crate) mod meta;
pub(super) mod overflow;
pub(crate) mod row;
