//! The man page. Its commands and flags come from the help, so that the two cannot differ.

use super::binary::Binary;

const HEAD: &str = r".SH NAME
kelson \- distributed key-value store that serves the etcd v3 API
.SH DESCRIPTION
.B kelson
runs one member of a cluster that replicates its keys with Raft.
It accepts etcd's clients, flags, environment variables and configuration file.
";

const TAIL: &str = r".SH FILES
.TP
.I /etc/kelson/kelson.yaml
The configuration of kelson.service. Its keys are the names of the flags.
.TP
.I /etc/kelson/kelson.env
The environment of kelson.service. A variable overrides the configuration file.
.TP
.I /var/lib/kelson
The default data directory of kelson.service.
.TP
.I /usr/share/doc/kelson/docs
The manual.
.SH EXIT STATUS
0 after a graceful shutdown, 1 after a failure that the log explains, and 2 for a command line that cannot be parsed.
.SH SEE ALSO
.BR etcdctl (1)
";

/// Returns `kelson.1` in the format of man(7).
pub fn page(binary: &Binary) -> String {
    let title = format!(".TH KELSON 1 \"\" \"Kelson {}\"\n.nh\n.ad l\n", binary.version);
    let (_, commands) = binary.commands.split_once("\n\n").unwrap_or_default();
    format!("{title}{HEAD}{}{}{TAIL}", sections(&binary.help), sections(commands))
}

/// Converts the help text: a heading ends with a colon, an item is indented by 2, and its description by 4 or
/// is the second column of its line.
fn sections(help: &str) -> String {
    let convert = |line: &str| {
        // `\&` keeps a leading period or apostrophe from being read as a request.
        let text = line.trim_start().replace('\\', r"\e").replace('-', r"\-").replace('\'', r"\(aq");
        match (line.len() - line.trim_start().len(), text.strip_suffix(':')) {
            (0, Some(heading)) => format!(".SH {}\n", heading.to_uppercase()),
            (0, None) => format!(".PP\n\\&{text}\n"),
            (2, _) => match text.split_once("  ") {
                Some((item, rest)) => format!(".TP\n\\fB{item}\\fR\n\\&{}\n", rest.trim_start()),
                None => format!(".TP\n\\fB{text}\\fR\n"),
            },
            _ => format!("\\&{text}\n"),
        }
    };
    help.lines().filter(|line| !line.is_empty()).map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_text_becomes_sections_and_tagged_paragraphs() {
        assert_eq!(sections("  dev    Start.\n"), ".TP\n\\fBdev\\fR\n\\&Start.\n");
        let page = sections(&kelson_shared::config::flags::usage::usage());
        assert!(page.starts_with(".SH USAGE\n.TP\n\\fBkelson [flags]\\fR\n\\&Start a member.\n"), "{page}");
        assert!(page.contains(".TP\n\\fB\\-\\-name \\(aqdefault\\(aq\\fR\n"), "{page}");
    }
}
