//! The pieces of etcdctl's and etcdutl's output: JSON as Go encodes it, fields, tables, and quoted or escaped
//! text.

pub(crate) mod fields;
pub(crate) mod json;
pub(crate) mod table;
pub(crate) mod text;
