//! [`Printer`]: writes a command's result in etcdctl's format `simple`, `json`, `fields` or `table`.
//!
//! A pipe or a file gets exactly etcdctl's bytes. On a terminal, nothing in a name or a key can act as a
//! control sequence.

use std::io::{self, IsTerminal, Write};

use kelson_proto::etcdserverpb::ResponseHeader;

use super::Call;
use crate::common::output::CommandError;
use crate::common::render::fields::Fields;
use crate::common::render::json;
use crate::common::render::table::table;
use crate::common::render::text::for_terminal;
use crate::common::values::Format;

/// Writes the result of one command.
pub(super) struct Printer<'a> {
    pub format: Format,
    is_hex: bool,
    is_terminal: bool,
    output: &'a mut dyn Write,
}

type Written = Result<(), CommandError>;

impl<'a> Printer<'a> {
    /// `output` leads to standard output.
    pub(super) fn new<const N: usize>(call: &Call<N>, output: &'a mut dyn Write) -> Self {
        Self { format: call.write_out, is_hex: call.hex, is_terminal: io::stdout().is_terminal(), output }
    }

    /// Writes `text` and a line break, in any format.
    pub(super) fn line(&mut self, text: impl AsRef<[u8]>) -> Written {
        match self.is_terminal {
            true => self.output.write_all(for_terminal(text.as_ref(), &['\t']).as_bytes())?,
            false => self.output.write_all(text.as_ref())?,
        }
        Ok(writeln!(self.output)?)
    }

    /// Writes a result that is `json`, or else the `lines` of the simple format.
    pub(super) fn result(&mut self, lines: impl IntoIterator<Item: AsRef<[u8]>>, json: &str) -> Written {
        match self.format {
            Format::Json => self.line(json),
            _ => lines.into_iter().try_for_each(|line| self.line(line)),
        }
    }

    /// As [`Self::result`], for a command with fields, which `fill` adds.
    pub(super) fn result_with_fields(
        &mut self,
        lines: impl IntoIterator<Item: AsRef<[u8]>>,
        json: &str,
        fill: impl FnOnce(&mut Fields),
    ) -> Written {
        match self.format {
            Format::Fields => self.fields(fill),
            _ => self.result(lines, json),
        }
    }

    /// Writes the result of a change whose response has only a `header`. `line` is the simple format.
    pub(super) fn confirmation(&mut self, line: impl AsRef<[u8]>, header: Option<ResponseHeader>) -> Written {
        self.result_with_fields([line], &json::response(header, []), |fields| {
            fields.header(header);
        })
    }

    fn fields(&mut self, fill: impl FnOnce(&mut Fields)) -> Written {
        let mut fields = Fields::new(self.is_hex);
        fill(&mut fields);
        fields.lines.iter().try_for_each(|line| self.line(line))
    }

    /// Writes a result that is `json`, the fields that `fill` adds, or else `rows`: below `titles` in a
    /// table, and with commas in the simple format.
    pub(super) fn rows<const N: usize>(
        &mut self,
        titles: [&str; N],
        rows: &[[String; N]],
        json: &str,
        fill: impl FnOnce(&mut Fields),
    ) -> Written {
        match self.format {
            Format::Table => Ok(self.output.write_all(table(titles, rows).as_bytes())?),
            _ => self.result_with_fields(rows.iter().map(|row| row.join(", ")), json, fill),
        }
    }

    /// Passes on what has been written, for a command that goes on.
    pub(super) fn flush(&mut self) -> Written {
        Ok(self.output.flush()?)
    }

    /// As [`Self::flush`], for a command that has failed. A reader that has gone away must not turn that into
    /// a success.
    pub(super) fn fail(&mut self, error: CommandError) -> Written {
        drop(self.flush());
        Err(error)
    }
}
