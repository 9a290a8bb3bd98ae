//! `kelson get`: prints a key or a range of keys. A range is read in pages of bounded size, all at one
//! revision.

use std::io::Write;

use clap::Args;
use kelson_proto::etcdserverpb::RangeRequest;
use kelson_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use kelson_proto::mvccpb::KeyValue;
use kelson_shared::base::runtime::Runtime;
use kelson_shared::rpc::client::{Client, RESPONSE_BYTES_MAX};
use prost::Message;
use tonic::{Code, Status};

use super::printer::{Format, Output, Printer, decode};
use super::{KeyRange, Range, ReadConsistency, number};
use crate::backup::kubernetes::object::Secrecy;
use crate::common::connection::Connection;
use crate::common::output::CommandError;
use crate::common::session::Session;

/// Keys in the first page. A shorter listing takes one request.
const PAGE_KEYS_FIRST: i64 = 1_000;
/// Most keys in a page. With fewer, a listing of etcd is slower, because etcd counts the rest of the range
/// for each page.
const PAGE_KEYS_MAX: i64 = 32_000;
/// Largest page of more than one key, in bytes. It bounds the command's memory. A larger page is requested
/// again with fewer keys.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// Print KEY and its value, or all keys from KEY up to but not including RANGE_END, as etcdctl does.
///
/// A large range is read in pages of up to 16 MiB, all at the same revision. If that revision is compacted
/// meanwhile, the command fails after a part of its output.
#[derive(Args)]
pub struct Get {
    #[command(flatten)]
    range: Range,
    /// Read at this revision; 0: the newest.
    #[arg(long, value_name = "N", default_value = "0", value_parser = number)]
    rev: i64,
    /// Print at most this many keys; 0: all.
    #[arg(long, value_name = "N", default_value = "0", value_parser = number)]
    limit: i64,
    /// Leave out the values.
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys.
    #[arg(long)]
    count_only: bool,
    /// Leave out the keys.
    #[arg(long)]
    print_value_only: bool,
    /// Print each of Kubernetes' objects as JSON, without its managedFields.
    #[arg(long)]
    decode: bool,
    #[command(flatten)]
    secrecy: Secrecy,
    #[command(flatten)]
    consistency: ReadConsistency,
    /// KEY, CREATE, MODIFY, VERSION or VALUE.
    #[arg(long, default_value = "KEY", value_name = "FIELD", value_parser = sort_target)]
    sort_by: SortTarget,
    /// ASCEND, the default, or DESCEND. Any order but ascending keys is read in one response.
    #[arg(long, value_parser = sort_order)]
    order: Option<SortOrder>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    connection: Connection,
}

pub fn run(arguments: &Get, output: &mut dyn Write) -> Result<(), CommandError> {
    let request = request(arguments)?;
    let mut printer = Printer::new(&arguments.output, output);
    printer.omits_keys = arguments.print_value_only;
    if printer.omits_keys && printer.format != Format::Simple {
        return Err(CommandError::syntax("--print-value-only needs --write-out=simple"));
    }
    printer.decodes = arguments.decode.then_some(arguments.secrecy);
    if arguments.decode && printer.format != Format::Simple {
        return Err(CommandError::syntax("--decode needs --write-out=simple"));
    }
    let access = arguments.connection.access()?;
    Runtime::new()?.block_on(async { list(Session::open(&access).await?, request, &mut printer).await })
}

fn request(arguments: &Get) -> Result<RangeRequest, CommandError> {
    let KeyRange { key, range_end } = arguments.range.keys()?;
    if arguments.keys_only && arguments.count_only {
        return Err(CommandError::syntax("--keys-only and --count-only exclude each other"));
    }
    Ok(RangeRequest {
        key,
        range_end,
        limit: arguments.limit,
        revision: arguments.rev,
        sort_order: arguments.order.unwrap_or(SortOrder::None).into(),
        sort_target: arguments.sort_by.into(),
        serializable: arguments.consistency.is_serializable(),
        keys_only: arguments.keys_only,
        count_only: arguments.count_only,
        ..RangeRequest::default()
    })
}

fn sort_order(text: &str) -> Result<SortOrder, &'static str> {
    match text.to_uppercase().as_str() {
        "" => Ok(SortOrder::None),
        "ASCEND" => Ok(SortOrder::Ascend),
        "DESCEND" => Ok(SortOrder::Descend),
        _ => Err("expected ASCEND or DESCEND"),
    }
}

fn sort_target(text: &str) -> Result<SortTarget, &'static str> {
    match text.to_uppercase().as_str() {
        "KEY" => Ok(SortTarget::Key),
        "CREATE" => Ok(SortTarget::Create),
        "MODIFY" => Ok(SortTarget::Mod),
        "VERSION" => Ok(SortTarget::Version),
        "VALUE" => Ok(SortTarget::Value),
        _ => Err("expected one of KEY, CREATE, MODIFY, VERSION, VALUE"),
    }
}

/// Prints what one response to `request` would hold.
async fn list(
    mut session: Session,
    mut request: RangeRequest,
    printer: &mut Printer<'_>,
) -> Result<(), CommandError> {
    // Each page starts after the last key of the previous page, so paging needs ascending key order.
    let is_paged = !request.count_only
        && request.sort_target() == SortTarget::Key
        && request.sort_order() != SortOrder::Descend;
    let mut keys_left = if request.limit == 0 { i64::MAX } else { request.limit };
    let mut page_keys = PAGE_KEYS_FIRST;
    let mut count = None;
    loop {
        if is_paged {
            request.limit = page_keys.min(keys_left);
        }
        let can_shrink = is_paged && request.limit > 1 && !request.range_end.is_empty();
        let bytes_max = if can_shrink { PAGE_BYTES_MAX } else { RESPONSE_BYTES_MAX };
        let range = async |client: &Client| {
            let mut kv = client.kv().max_decoding_message_size(bytes_max);
            kv.range(client.request(request.clone())).await
        };
        let page = match session.read(range).await {
            Ok(page) => page,
            Err(failure) if can_shrink && is_too_large(&failure.status) => {
                page_keys = (request.limit / 8).max(1);
                continue;
            }
            Err(failure) => return Err(failure.into()),
        };
        if count.is_none() {
            printer.begin(page.header.as_ref())?;
        }
        let count = *count.get_or_insert(page.count);
        printer.page(&page.kvs)?;
        keys_left -= page.kvs.len() as i64;
        let needs_next_page = is_paged && page.more && keys_left > 0;
        let Some(last) = page.kvs.last().filter(|_| needs_next_page) else {
            return printer.end_listing(page.more, count, request.count_only);
        };
        request.key = [&decode::<KeyValue>(last)?.key[..], b"\0"].concat().into();
        // All pages are read at the revision of the first page, so that the listing is consistent.
        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
        if page.encoded_len() < PAGE_BYTES_MAX / 4 {
            page_keys = (page_keys * 2).min(PAGE_KEYS_MAX);
        }
    }
}

/// Whether tonic has refused a response for its length, which it does before it reads the response.
fn is_too_large(status: &Status) -> bool {
    status.code() == Code::OutOfRange && status.message().contains("message length too large")
}
