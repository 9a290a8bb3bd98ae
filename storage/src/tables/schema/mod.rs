//! The key and value encodings of the four tables.
//!
//! | Module | Table | Content |
//! |---|---|---|
//! | `row` | `rev` | One record per put or delete, by revision |
//! | `overflow` | `piece` | The overflow pages of large records |
//! | `lease` | `lease` | The granted TTL of each lease |
//! | `meta` | `meta` | The applied log position and the rest of the state |
//!
//! `counts` is the size accounting stored in `meta`, and `fields` has the shared encoding primitives.

pub(crate) mod counts;
pub(crate) mod fields;
pub(crate) mod lease;
pub(crate) mod meta;
pub(super) mod overflow;
pub(crate) mod row;
