//! Reads and edits a `kelson.env`, in the syntax of systemd's `EnvironmentFile=`.
//!
//! [`parse`] refuses the lines that systemd would silently read differently than their author expects. The
//! other functions accept any text. No error quotes a value, because a value may be a secret.
//!
//! A line may end with LF, CRLF or CR. An edited file gets LF, so that a shell can read it too.
//!
//! Source: systemd.exec(5), and systemd's `src/basic/env-file.c`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use kelson_shared::base::escape::shell_word;

/// The characters that systemd skips around a name and a value. A no-break space is not among them.
const BLANKS: [char; 2] = [' ', '\t'];
const LINE_ENDS: [char; 2] = ['\n', '\r'];
const BYTE_ORDER_MARK: char = '\u{feff}';

/// The values of an environment, by their names.
pub(crate) type Variables = BTreeMap<String, String>;

/// Why systemd would not read a line as its author expects. The text follows the words `line N`.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Mistake {
    #[error("ends with a backslash; write each setting on one line")]
    StrayBackslash,
    #[error("has a quote that is not closed; write each setting on one line")]
    OpenQuote,
    #[error(
        "ends with a comment, which systemd would take as part of the value; put it on a line of its own"
    )]
    TrailingComment,
    #[error("begins with `export`, so systemd would ignore it")]
    Export,
    #[error("has {} next to its variable's name, so systemd would ignore the line; delete that character", describe(*.0))]
    Invisible(char),
    #[error("is not NAME=VALUE")]
    NoAssignment,
}

/// One line of the file, or the several lines over which one value continues.
struct Statement<'a> {
    /// The text, without its final line end.
    text: &'a str,
    /// The text before `=`, without blanks around it. It is empty if the statement assigns nothing.
    name: &'a str,
    value: String,
    mistake: Option<Mistake>,
}

/// Returns the variables that `text` sets. The error names the first line with a mistake.
pub(crate) fn parse(text: &str) -> anyhow::Result<Variables> {
    let mut line_number = 1;
    for statement in statements(text) {
        if let Some(mistake) = statement.mistake {
            bail!("line {line_number} {mistake}");
        }
        line_number += 1 + statement.text.matches('\n').count();
    }
    Ok(parse_leniently(text))
}

/// Returns the variables that `text` sets despite any mistakes, for a file that is already on a machine.
pub(crate) fn parse_leniently(text: &str) -> Variables {
    statements(text)
        .filter(|statement| is_name(statement.name))
        .map(|statement| (statement.name.to_owned(), statement.value))
        .collect()
}

/// Returns the last value that `text` gives the variable `name`, unless that value is empty.
pub(crate) fn value(text: &str, name: &str) -> Option<String> {
    let last = statements(text).filter(|statement| statement.is_meant_for(name)).last()?;
    Some(last.value).filter(|value| !value.is_empty())
}

/// Returns `text` with `settings`, whose values must be [`quoted`] already. Each setting replaces the last
/// assignment of its variable, or is appended.
pub(crate) fn with(text: &str, settings: &[(&str, String)]) -> String {
    let existing_statements: Vec<_> = statements(text).collect();
    let mut lines: Vec<_> = existing_statements.iter().map(|statement| statement.text.to_owned()).collect();
    for (name, value) in settings {
        let line = format!("{name}={value}");
        match existing_statements.iter().rposition(|statement| statement.is_meant_for(name)) {
            Some(index) => lines[index] = line,
            None => lines.push(line),
        }
    }
    lines.join("\n") + "\n"
}

/// Returns `text` without any assignment of the variables `names`.
pub(super) fn without(text: &str, names: &[&str]) -> String {
    statements(text)
        .filter(|statement| !names.iter().any(|name| statement.is_meant_for(name)))
        .flat_map(|statement| [statement.text, "\n"])
        .collect()
}

/// Returns `text` as one word that systemd and a shell read alike: as a value in an environment file, as a
/// word in a variable that `ExecStart=` splits, and as a path in a unit.
pub(crate) fn quote(text: &str) -> String {
    // The result of `shell_word` is not used, because it may open a quote within a word, as in `a'^b'`.
    // systemd would keep such quotes.
    if shell_word(text) == text {
        return text.to_owned();
    }
    // Older versions of systemd treat a backslash as an escape even between apostrophes.
    if !text.contains(['\'', '\\']) {
        return format!("'{text}'");
    }
    let mut word = String::from('"');
    for character in text.chars() {
        if matches!(character, '"' | '\\' | '$' | '`') {
            word.push('\\');
        }
        word.push(character);
    }
    word + "\""
}

/// Returns the [`quote`] of a value that must fit on one line. The error calls the value `what`.
pub(super) fn quoted(what: &str, value: &str) -> anyhow::Result<String> {
    if value.contains(char::is_control) {
        bail!("{what} has a control character, such as a line break, but each setting must fit on one line");
    }
    Ok(quote(value))
}

/// Returns the names of the variables that differ between `one` and `other`.
pub(crate) fn changed_names<'a>(
    one: &'a Variables,
    other: &'a Variables,
) -> impl Iterator<Item = &'a String> {
    let names: BTreeSet<_> = one.keys().chain(other.keys()).collect();
    names.into_iter().filter(|name| one.get(*name) != other.get(*name))
}

/// Whether `name` can be that of a variable.
pub(crate) fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

fn statements(mut text: &str) -> impl Iterator<Item = Statement<'_>> {
    std::iter::from_fn(move || {
        if text.is_empty() {
            return None;
        }
        let statement = Statement::first_of(text);
        let rest = &text[statement.text.len()..];
        text = rest.strip_prefix("\r\n").or(rest.strip_prefix(LINE_ENDS)).unwrap_or(rest);
        Some(statement)
    })
}

impl<'a> Statement<'a> {
    /// Reads the statement with which `text` begins.
    fn first_of(text: &'a str) -> Self {
        let line = text.split(LINE_ENDS).next().unwrap_or_default();
        let Some((name, rest_of_line)) = line.split_once('=').filter(|_| !is_comment(line)) else {
            // Before version 254, systemd continues a comment after a backslash.
            let mistake = match line.ends_with('\\') {
                true => Some(Mistake::StrayBackslash),
                false => mistake_in_ignored(line),
            };
            return Self { text: line, name: "", value: String::new(), mistake };
        };
        let value_start = name.len() + 1;
        let mut value = Value::first_of(&text[value_start..]);
        // A value that continues by accident is cut at its first line. Otherwise an edit of its variable
        // would delete the settings below it.
        let mut further_lines = text[value_start..][..value.source_bytes].split(LINE_ENDS).skip(1);
        let continues_by_accident = matches!(value.mistake, Some(Mistake::OpenQuote))
            || further_lines.any(|line| is_comment(line) || looks_like_setting(line));
        if continues_by_accident {
            value = Value::first_of(rest_of_line);
        }
        let name = name.trim_matches(BLANKS);
        let mistake = if is_name(name) {
            value.mistake
        } else if is_name(name.trim_matches(is_invisible)) {
            name.chars()
                .find(|character| is_invisible(*character) && !BLANKS.contains(character))
                .map(Mistake::Invisible)
        } else {
            // An ignored assignment can still swallow the lines below it.
            mistake_in_ignored(line)
                .or(value.mistake.filter(|mistake| !matches!(mistake, Mistake::TrailingComment)))
        };
        Self { text: &text[..value_start + value.source_bytes], name, value: value.text, mistake }
    }

    /// Whether the statement looks like an assignment of `name`. So an edit also repairs a line that has an
    /// invisible character next to the name.
    fn is_meant_for(&self, name: &str) -> bool {
        self.name.trim_matches(is_invisible) == name
    }
}

/// What follows the `=` of an assignment.
#[derive(Default)]
struct Value {
    /// The value without its quotes and escapes.
    text: String,
    /// How many bytes of the file the value takes.
    source_bytes: usize,
    mistake: Option<Mistake>,
}

impl Value {
    /// Reads the value with which `source` begins: any number of quoted parts, and then one unquoted part.
    fn first_of(source: &str) -> Self {
        let mut value = Self::default();
        let mut rest = source;
        while let Some(quote @ ('"' | '\'')) = rest.trim_start_matches(BLANKS).chars().next() {
            rest = value.push_quoted(&rest.trim_start_matches(BLANKS)[1..], quote);
        }
        let after_value = value.push_unquoted(rest.trim_start_matches(BLANKS));
        value.source_bytes = source.len() - after_value.len();
        let unquoted = &rest[..rest.len() - after_value.len()];
        if [" #", "\t#"].iter().any(|start| unquoted.contains(start)) {
            value.mistake.get_or_insert(Mistake::TrailingComment);
        }
        value
    }

    /// Appends `source` up to the closing `quote`. Returns the text after that quote.
    fn push_quoted<'a>(&mut self, source: &'a str, quote: char) -> &'a str {
        let mut characters = source.chars();
        while let Some(character) = characters.next() {
            match character {
                _ if character == quote => return characters.as_str(),
                '\\' if quote == '"' && characters.as_str().starts_with(['"', '\\', '`', '$', '\n']) => {
                    self.text.extend(characters.next().filter(|escaped| *escaped != '\n'));
                }
                _ => self.text.push(character),
            }
        }
        self.mistake = Some(Mistake::OpenQuote);
        ""
    }

    /// Appends `source` up to the first unescaped line end, without trailing blanks. A quote is an ordinary
    /// character here. Returns the text from that line end on.
    fn push_unquoted<'a>(&mut self, mut source: &'a str) -> &'a str {
        loop {
            let (plain, rest) = source.split_at(source.find(['\\', '\n', '\r']).unwrap_or(source.len()));
            let Some(escaped) = rest.strip_prefix('\\') else {
                self.text.push_str(plain.trim_end_matches(BLANKS));
                return rest;
            };
            self.text.push_str(plain);
            let mut characters = escaped.chars();
            let character = characters.next();
            source = characters.as_str();
            match character {
                Some(character) if !LINE_ENDS.contains(&character) => self.text.push(character),
                // Nothing continues the value. That includes CRLF, of which a backslash escapes only the CR.
                _ if source.is_empty() || source.starts_with(LINE_ENDS) => {
                    self.mistake = Some(Mistake::StrayBackslash);
                    return escaped;
                }
                _ => {}
            }
        }
    }
}

/// Returns the mistake in a `line` that systemd ignores. A line that looks empty or like a comment has none.
fn mistake_in_ignored(line: &str) -> Option<Mistake> {
    match line.trim_matches(is_invisible) {
        visible if visible.is_empty() || visible.starts_with(['#', ';']) => None,
        visible if visible.starts_with("export ") => Some(Mistake::Export),
        _ => Some(Mistake::NoAssignment),
    }
}

fn is_comment(line: &str) -> bool {
    line.trim_start_matches(BLANKS).starts_with(['#', ';'])
}

/// Whether `line` begins like `ETCD_NAME=`, as opposed to `m2=` in a continued list of members.
fn looks_like_setting(line: &str) -> bool {
    let name = line.split_once('=').map_or("", |(name, _)| name.trim());
    is_name(name) && name.contains('_') && !name.contains(char::is_lowercase)
}

fn is_invisible(character: char) -> bool {
    character.is_whitespace() || ['\u{200b}', BYTE_ORDER_MARK].contains(&character)
}

fn describe(invisible: char) -> String {
    let kind = match invisible {
        '\u{a0}' | '\u{202f}' => "a no-break space",
        BYTE_ORDER_MARK => "a byte order mark",
        _ => "an invisible character",
    };
    format!("{kind} (U+{:04X})", u32::from(invisible))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_by_systemd() {
        for (line, expected) in [
            ("A=b", "b"),
            ("A=b\u{a0}", "b\u{a0}"),
            ("A=b\\ ", "b "),
            ("A=b\\\\", "b\\"),
            ("A=m1=a,\\\nm2=b", "m1=a,m2=b"),
            ("A=\"b\\\nc\nd\"", "bc\nd"),
            ("\u{feff}# note\n\u{a0}\nA=b\n\u{a0}# A=c # d", "b"),
            ("  A = b c  ", "b c"),
            ("A='$(b) # \\c'", "$(b) # \\c"),
            (r#"A="b \"c\" \$d \e""#, r#"b "c" $d \e"#),
            ("A='b' \"c\"d", "bcd"),
            (r#"A=b"c"\ d#e"#, r#"b"c" d#e"#),
            ("A=first\n# A=comment\n; another\nA=", ""),
        ] {
            assert_eq!(parse(line).unwrap()["A"], expected, "{line}");
        }
    }

    #[test]
    fn any_line_end_is_read_and_edited() {
        for end in ["\n", "\r\n", "\r"] {
            let text = ["# note", "A=a ", "", "B='b'", ""].join(end);
            assert_eq!(parse(&text).unwrap(), parse("A=a\nB=b").unwrap());
            assert_eq!(value(&text, "B").unwrap(), "b");
            assert_eq!(without(&text, &["A"]), "# note\n\nB='b'\n");
            let settings = [("A", "new".to_owned()), ("C", "c".to_owned())];
            assert_eq!(with(&text, &settings), "# note\nA=new\n\nB='b'\nC=c\n");
            assert_eq!(format!("{:#}", parse(&(text + "junk")).unwrap_err()), "line 5 is not NAME=VALUE");
        }
    }

    #[test]
    fn an_edit_replaces_a_whole_assignment_and_no_other() {
        for old in ["A=a,\\\nb", "A='a\nb'", "A='open", "A=a\\", "\u{a0}A=a"] {
            let edited = with(&format!("{old}\nETCD_NAME=m1\n"), &[("A", "new".to_owned())]);
            assert_eq!(edited, "A=new\nETCD_NAME=m1\n", "{old}");
        }
    }

    #[test]
    fn systemd_and_a_shell_read_a_quoted_value_back() {
        let awkward = r#"it's "a" $(b) `c` \ %d \"#;
        for value in ["", "a=b,c", "a^b", " a # b ", "\"$a\"", "caf\u{e9}!", "it's", r"a\nb", awkward] {
            let assignment = format!("A={}", quoted("A", value).unwrap());
            assert_eq!(parse(&assignment).unwrap()["A"], value);
            let shell = std::process::Command::new("sh")
                .args(["-c", &format!("{assignment}; printf %s \"$A\"")])
                .output();
            assert_eq!(shell.unwrap().stdout, value.as_bytes());
        }
        assert!(quoted("A", "a\nb").is_err());
    }

    #[test]
    fn a_line_that_systemd_would_misread_is_named_without_its_value() {
        for (line, words) in [
            ("A=secret # why", "comment"),
            ("A='secret' # why", "comment"),
            ("\u{a0}A=secret", "a no-break space (U+00A0)"),
            ("A \u{a0}=secret", "a no-break space"),
            ("\u{feff}A=secret", "a byte order mark"),
            ("A=secret\\\r\nmore\r", "backslash"),
            ("A=secret\\\nETCD_NAME=m1", "backslash"),
            ("A='secret\nETCD_NAME='m1'", "not closed"),
            ("A='secret\n#ETCD_NAME='m1'", "not closed"),
            ("A=secret\\\n#note", "backslash"),
            ("export A=secret", "export"),
            ("A='secret", "not closed"),
            ("A=secret\\", "backslash"),
            ("secret", "NAME=VALUE"),
            ("A-B=secret", "NAME=VALUE"),
            ("=secret", "NAME=VALUE"),
        ] {
            let error = parse(&format!("B=c\n{line}\n")).unwrap_err().to_string();
            assert!(
                error.starts_with("line 2 ") && error.contains(words) && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
