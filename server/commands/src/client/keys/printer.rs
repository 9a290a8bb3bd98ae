//! [`Printer`]: writes responses in etcdctl's formats `simple`, `json`, `fields` and `protobuf`.
//!
//! A pipe or a file gets exactly etcdctl's bytes. On a terminal, nothing in a key or a value can act as a
//! control sequence. A listing is written page by page, so its JSON is written here and not by a serializer.

use std::io::{self, IsTerminal, Write};

use anyhow::Context;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use kelson_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, WatchResponse,
};
use kelson_proto::mvccpb::event::EventType;
use kelson_proto::mvccpb::{Event, KeyValue};
use prost::Message;

use crate::backup::kubernetes::object::Secrecy;
use crate::common::output::CommandError;
use crate::common::render::fields::Fields;
use crate::common::render::json::{self, base64, object};
use crate::common::render::text::{for_terminal, go_quoted, hex_escaped};

/// The flags that choose the output.
#[derive(Args)]
pub(super) struct Output {
    /// Output format.
    #[arg(short, long, env = "ETCDCTL_WRITE_OUT", value_name = "FORMAT", default_value = "simple")]
    write_out: Format,
    /// Print each byte of a key or value as \xNN.
    #[arg(long, env = "ETCDCTL_HEX")]
    hex: bool,
}

/// The values of `--write-out`.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(super) enum Format {
    Simple,
    Json,
    Fields,
    Protobuf,
}

/// Writes the responses of one command.
pub(super) struct Printer<'a> {
    pub format: Format,
    /// `--print-value-only`.
    pub omits_keys: bool,
    /// `--decode`.
    pub decodes: Option<Secrecy>,
    is_hex: bool,
    is_terminal: bool,
    /// Whether a JSON array of records is open.
    is_in_array: bool,
    output: &'a mut dyn Write,
}

type Written = Result<(), CommandError>;

/// Decodes a record or an event, which the generated responses hold as bytes.
pub(super) fn decode<T: Message + Default>(bytes: &Bytes) -> anyhow::Result<T> {
    T::decode(bytes.clone()).context("the response is malformed")
}

impl<'a> Printer<'a> {
    /// `output` leads to standard output.
    pub(super) fn new(flags: &Output, output: &'a mut dyn Write) -> Self {
        Self {
            format: flags.write_out,
            omits_keys: false,
            decodes: None,
            is_hex: flags.hex,
            is_terminal: io::stdout().is_terminal(),
            is_in_array: false,
            output,
        }
    }

    pub(super) fn put(&mut self, response: &PutResponse) -> Written {
        if self.format == Format::Protobuf {
            return self.encoded(response);
        }
        self.begin(response.header.as_ref())?;
        if self.format == Format::Simple {
            writeln!(self.output, "OK")?;
        }
        if !response.prev_kv.is_empty() {
            if self.format == Format::Json {
                write!(self.output, r#","prev_kv":"#)?;
            }
            self.record("Prev", &decode(&response.prev_kv)?)?;
        }
        self.end()
    }

    pub(super) fn delete(&mut self, response: &DeleteRangeResponse) -> Written {
        if self.format == Format::Protobuf {
            return self.encoded(response);
        }
        self.begin(response.header.as_ref())?;
        match (self.format, response.deleted) {
            (Format::Simple, count) => writeln!(self.output, "{count}")?,
            (Format::Fields, count) => writeln!(self.output, "\"Deleted\" : {count}")?,
            (Format::Json, 0) | (Format::Protobuf, _) => {}
            (Format::Json, count) => write!(self.output, r#","deleted":{count}"#)?,
        }
        self.records("prev_kvs", "Prev", &response.prev_kvs)?;
        self.close_array()?;
        self.end()
    }

    /// Begins a response. For a listing, any number of [`Self::page`] and one [`Self::end_listing`] follow.
    pub(super) fn begin(&mut self, header: Option<&ResponseHeader>) -> Written {
        let header = header.copied().unwrap_or_default();
        match self.format {
            Format::Simple => {}
            Format::Protobuf => {
                self.encoded(&RangeResponse { header: Some(header), ..RangeResponse::default() })?
            }
            Format::Json => write!(self.output, r#"{{"header":{}"#, json::header(&header))?,
            Format::Fields => {
                for line in &Fields::new(self.is_hex).header(Some(header)).lines {
                    writeln!(self.output, "{line}")?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn page(&mut self, records: &[Bytes]) -> Written {
        match self.format {
            Format::Protobuf => {
                self.encoded(&RangeResponse { kvs: records.to_vec(), ..RangeResponse::default() })
            }
            _ => self.records("kvs", "", records),
        }
    }

    /// Ends a listing. The simple format shows `count` only if `is_count_only`.
    pub(super) fn end_listing(&mut self, has_more: bool, count: i64, is_count_only: bool) -> Written {
        self.close_array()?;
        match self.format {
            Format::Simple if is_count_only => writeln!(self.output, "{count}")?,
            Format::Simple => {}
            Format::Protobuf => {
                self.encoded(&RangeResponse { more: has_more, count, ..RangeResponse::default() })?
            }
            Format::Fields => writeln!(self.output, "\"More\" : {has_more}\n\"Count\" : {count}")?,
            Format::Json => {
                if has_more {
                    write!(self.output, r#","more":true"#)?;
                }
                if count != 0 {
                    write!(self.output, r#","count":{count}"#)?;
                }
            }
        }
        self.end()
    }

    /// Writes `response`, whose decoded events are `events`, and flushes the output.
    pub(super) fn watch(&mut self, response: &WatchResponse, events: &[Event]) -> Written {
        let header = response.header.unwrap_or_default();
        if events.is_empty() && !response.canceled {
            writeln!(self.output, "progress notify: {}", header.revision)?;
        }
        if self.format == Format::Protobuf {
            self.encoded(&WatchResponse {
                header: response.header,
                events: events.iter().map(|event| event.encode_to_vec().into()).collect(),
                compact_revision: response.compact_revision,
                canceled: response.canceled,
                ..WatchResponse::default()
            })?;
            return Ok(self.output.flush()?);
        }
        if self.format == Format::Json {
            writeln!(
                self.output,
                r#"{{"Header":{},"Events":{},"CompactRevision":{},"Canceled":{},"Created":false,"CancelReason":{}}}"#,
                json::header(&header),
                match events {
                    [] => "null".to_owned(),
                    _ => format!("[{}]", events.iter().map(event_json).collect::<Vec<_>>().join(",")),
                },
                response.compact_revision,
                response.canceled,
                serde_json::Value::from(response.cancel_reason.as_str()),
            )?;
            return Ok(self.output.flush()?);
        }
        self.begin(Some(&header))?;
        for event in events {
            let label = if self.format == Format::Fields { "\"Type\" : " } else { "" };
            let kind = if event.r#type == EventType::Delete as i32 { "DELETE" } else { "PUT" };
            writeln!(self.output, "{label}{kind}")?;
            for (prefix, record) in [("Prev", &event.prev_kv), ("", &event.kv)] {
                if let Some(record) = record {
                    self.record(prefix, record)?;
                }
            }
        }
        Ok(self.output.flush()?)
    }

    /// Writes `message` in protobuf's encoding. Concatenated messages decode as one, so a listing can be
    /// written in parts.
    fn encoded(&mut self, message: &impl Message) -> Written {
        let bytes = message.encode_to_vec();
        match self.is_terminal {
            true => write!(self.output, "{}", for_terminal(&bytes, &[]))?,
            false => self.output.write_all(&bytes)?,
        }
        Ok(())
    }

    fn end(&mut self) -> Written {
        if self.format == Format::Json {
            writeln!(self.output, "}}")?;
        }
        Ok(())
    }

    fn close_array(&mut self) -> io::Result<()> {
        match std::mem::take(&mut self.is_in_array) {
            true => write!(self.output, "]"),
            false => Ok(()),
        }
    }

    /// Writes encoded `records`: in JSON into the array `array`, and as fields with names that begin with
    /// `prefix`.
    fn records(&mut self, array: &str, prefix: &str, records: &[Bytes]) -> Written {
        for record in records {
            if self.format == Format::Json {
                match std::mem::replace(&mut self.is_in_array, true) {
                    true => write!(self.output, ",")?,
                    false => write!(self.output, r#","{array}":["#)?,
                }
            }
            self.record(prefix, &decode(record)?)?;
        }
        Ok(())
    }

    fn record(&mut self, prefix: &str, record: &KeyValue) -> io::Result<()> {
        match self.format {
            Format::Json => self.output.write_all(record_json(record).as_bytes()),
            Format::Protobuf => self.output.write_all(&record.encode_to_vec()),
            Format::Simple => {
                if !self.omits_keys {
                    self.line(&record.key, &[])?;
                }
                match self.decodes.and_then(|secrecy| secrecy.describe(&record.key, &record.value)) {
                    Some(object) => writeln!(self.output, "{object}"),
                    None => self.line(&record.value, &['\n', '\t']),
                }
            }
            Format::Fields => {
                let lease = match self.is_hex {
                    true => format!("{:016x}", record.lease),
                    false => record.lease.to_string(),
                };
                [
                    ("Key", go_quoted(&record.key)),
                    ("CreateRevision", record.create_revision.to_string()),
                    ("ModRevision", record.mod_revision.to_string()),
                    ("Version", record.version.to_string()),
                    ("Value", go_quoted(&record.value)),
                    ("Lease", lease),
                ]
                .iter()
                .try_for_each(|(name, value)| writeln!(self.output, "\"{prefix}{name}\" : {value}"))
            }
        }
    }

    /// Writes `bytes` and a line break. Of the control characters, a terminal gets only those in `kept`.
    fn line(&mut self, bytes: &[u8], kept: &[char]) -> io::Result<()> {
        match (self.is_hex, self.is_terminal) {
            (true, _) => writeln!(self.output, "{}", hex_escaped(bytes)),
            (false, true) => writeln!(self.output, "{}", for_terminal(bytes, kept)),
            (false, false) => self.output.write_all(bytes).and_then(|()| writeln!(self.output)),
        }
    }
}

fn record_json(record: &KeyValue) -> String {
    object([
        ("key", base64(&record.key)),
        ("create_revision", record.create_revision.to_string()),
        ("mod_revision", record.mod_revision.to_string()),
        ("version", record.version.to_string()),
        ("value", base64(&record.value)),
        ("lease", record.lease.to_string()),
    ])
}

fn event_json(event: &Event) -> String {
    let optional = |record: &Option<KeyValue>| record.as_ref().map(record_json).unwrap_or_default();
    object([
        ("type", event.r#type.to_string()),
        ("kv", optional(&event.kv)),
        ("prev_kv", optional(&event.prev_kv)),
    ])
}
