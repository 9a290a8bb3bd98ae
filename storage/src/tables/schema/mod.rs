//! The key and value encodings of the five tables.
//!
//! | Module | Table | Content |
//! |---|---|---|
//! | `row` | `rev` | One record per put or delete, by revision |
//! | `overflow` | `piece` | The overflow pages of large records |
//! | `lease` | `lease` | The granted TTL of each lease |
//! | `dictionary` | `dictionary` | The dictionaries of compressed rows |
//! | `meta`, `envelope` | `meta` | The applied log position and the rest of the state |
//!
//! `counts` is the size accounting stored in `meta`, and `fields` has the shared encoding primitives.

pub(crate) mod counts;
pub(super) mod dictionary;
pub(super) mod envelope;
pub(crate) mod fields;
pub(crate) mod lease;
pub(crate) mod meta;
pub(super) mod overflow;
pub(crate) mod row;
