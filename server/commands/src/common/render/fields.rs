//! [`Fields`]: etcdctl's format `fields`, which has one line of the form `"Name" : value` for each field.

use std::fmt::Display;

use kelson_proto::etcdserverpb::ResponseHeader;

use super::text::{go_quoted, lease_id};

/// The lines of one result.
pub(crate) struct Fields {
    /// Whether ids are hexadecimal, as `--hex` asks.
    is_hex: bool,
    pub lines: Vec<String>,
}

impl Fields {
    pub(crate) fn new(is_hex: bool) -> Self {
        Self { is_hex, lines: Vec::new() }
    }

    pub(crate) fn header(&mut self, header: Option<ResponseHeader>) -> &mut Self {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id).id("MemberID", header.member_id);
        if header.revision > 0 {
            self.plain("Revision", header.revision);
        }
        self.plain("RaftTerm", header.raft_term)
    }

    pub(crate) fn plain(&mut self, name: &str, value: impl Display) -> &mut Self {
        self.lines.push(format!("\"{name}\" : {value}"));
        self
    }

    pub(crate) fn quoted(&mut self, name: &str, value: impl AsRef<[u8]>) -> &mut Self {
        self.plain(name, go_quoted(value.as_ref()))
    }

    /// Adds one line with all `values`.
    pub(crate) fn quoted_list(&mut self, name: &str, values: &[String]) -> &mut Self {
        let values = values.iter().map(|value| format!(" {}", go_quoted(value.as_bytes())));
        self.lines.push(format!("\"{name}\" :{}", values.collect::<String>()));
        self
    }

    /// Adds the id of a member or a cluster.
    pub(crate) fn id(&mut self, name: &str, id: u64) -> &mut Self {
        match self.is_hex {
            true => self.plain(name, format_args!("{id:x}")),
            false => self.plain(name, id),
        }
    }

    /// Adds the id of a lease.
    pub(crate) fn lease(&mut self, id: i64) -> &mut Self {
        match self.is_hex {
            true => self.plain("ID", lease_id(id)),
            false => self.plain("ID", id),
        }
    }

    /// Adds the empty line that ends one item of a list.
    pub(crate) fn end_item(&mut self) {
        self.lines.push(String::new());
    }
}
