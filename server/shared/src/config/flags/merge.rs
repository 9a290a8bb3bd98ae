//! Merges the command line, the environment and the YAML file into typed values under the flags' current
//! names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::file::{self, Entry, Setting};
use super::go_value::{self, GoDuration};
use super::meaning::{Meaning, meaning};
use super::misplaced::{self, Misplaced};
use super::parse::{self, GrammarError};
use crate::base::secret;
use crate::config::Ending;
use crate::config::diagnostics::Note;
use crate::config::feature_gates::FeatureGates;
use crate::config::flags::{self, Support, Value, loggable};
use crate::config::urls::Url;

/// What every variable that concerns this program starts with.
const VARIABLE_PREFIX: &str = "ETCD_";

/// Variables that replace a flag's default, and so yield to every other source. The systemd unit sets them.
const DEFAULT_VARIABLES: [(&str, &str); 2] =
    [("KELSON_DEFAULT_NAME", "name"), ("KELSON_DEFAULT_DATA_DIR", "data-dir")];

/// The settings that were given, and the defaults of all others.
#[derive(Debug, Default)]
pub struct Values {
    given: BTreeMap<&'static str, Value>,
    /// The flags and gates that the file has set.
    from_file: BTreeSet<&'static str>,
    /// The items of the flags that the file gave as lists, which may contain commas.
    lists: BTreeMap<&'static str, Vec<String>>,
    /// The values of text flags that a later occurrence of the flag has replaced, in their order.
    earlier: BTreeMap<&'static str, Vec<String>>,
    gates_by_former_flag: Vec<(&'static str, bool)>,
    /// The last text that each setting was given, by the name of its flag.
    texts: BTreeMap<String, String>,
    notes: Vec<Note>,
}

impl Values {
    /// Reads a command line (without the program's name) and an environment.
    pub fn read(arguments: &[String], environment: &[(String, String)]) -> Result<Self, Ending> {
        let line = parse::parse(
            arguments,
            |name| meaning(name).map(Meaning::arity),
            |name, text| meaning(name).map_or(Ok(()), |meaning| meaning.check(text)),
        )
        .map_err(|error| match error {
            GrammarError::Help => Ending::Help,
            error => {
                let accepted = flags::all().filter(|flag| flag.standing != Support::NotServed);
                Ending::Syntax(error.explain(&accepted.map(|flag| flag.name).collect::<Vec<_>>()))
            }
        })?;
        if let Some(stray) = line.stray {
            let stray = if secret::is_key(&stray) { "<redacted>" } else { &stray };
            return Err(Ending::Invalid(format!("{stray:?} is not a valid flag")));
        }
        let mut values = Self::default();
        for given in &line.flags {
            if let Some(meaning) = meaning(&given.name) {
                // The grammar has checked the value already.
                values.take(meaning, &given.name, &given.value).map_err(Ending::Syntax)?;
            }
        }
        if values.bool("version") {
            return Err(Ending::Version);
        }
        values.read_environment(environment, &line.flags)?;
        values.read_file()?;
        values.read_defaults(environment);
        values.check_support()?;
        for (name, value) in &values.given {
            if let Value::Text(text) = value {
                secret::check_path(name, text).map_err(Ending::Invalid)?;
            }
        }
        Ok(values)
    }

    fn read_environment(
        &mut self,
        environment: &[(String, String)],
        on_line: &[parse::Given],
    ) -> Result<(), Ending> {
        for (variable, text) in environment {
            let Some(rest) = variable.strip_prefix(VARIABLE_PREFIX) else {
                continue;
            };
            if text.is_empty() || rest == "UNSUPPORTED_ARCH" {
                continue;
            }
            let name = rest.to_ascii_lowercase().replace('_', "-");
            // Images export ETCD_VERSION=3.x; as a flag it would only ever print the version.
            let may_be_flag = name != "version" && !rest.contains('-');
            let known = if may_be_flag { meaning(&name) } else { None };
            let Some(meaning) = known else {
                self.notes.push(Note::VariableUnknown { name: variable.clone() });
                continue;
            };
            if on_line.iter().any(|given| given.name == name) {
                return Err(Ending::Shadowed { variable: variable.clone() });
            }
            self.take(meaning, &name, text).map_err(|cause| {
                Ending::Invalid(format!("invalid value {text:?} for {variable}: {cause}"))
            })?;
            self.notes
                .push(Note::VariableUsed { name: variable.clone(), value: loggable(&name, text).to_owned() });
        }
        Ok(())
    }

    /// What the file says and neither line nor environment did.
    fn read_file(&mut self) -> Result<(), Ending> {
        let path = self.text("config-file");
        if path.is_empty() {
            return Ok(());
        }
        let wrong =
            |cause: String| Ending::Invalid(format!("cannot use the configuration file {path}: {cause}"));
        let contents = file::read(Path::new(&path)).map_err(wrong)?;
        self.notes.extend(contents.notes);
        let known = |entry: &Entry| entry.setting.flag.as_deref().and_then(file::meaning_in_file);
        // Two keys may stand for one flag, such as its current and its former name.
        let entries = contents.entries.iter().enumerate();
        let last: BTreeMap<_, _> =
            entries.filter_map(|(at, entry)| Some((known(entry)?.name(), at))).collect();
        for (at, entry) in contents.entries.into_iter().enumerate() {
            let meaning = known(&entry);
            let Setting { key, flag, text } = entry.setting;
            let (Some(meaning), Some(name)) = (meaning, flag) else {
                self.notes.push(Note::FileKeyUnknown { key });
                continue;
            };
            let value = loggable(meaning.name(), &text).to_owned();
            if self.is_overridden(meaning) {
                let reason =
                    "a flag or an environment variable overrides it; etcd would use the file's value";
                self.notes.push(file::overridden(&key, &value, reason));
            } else if last[meaning.name()] != at {
                self.notes.push(file::overridden(&key, &value, file::REPEATED));
            } else {
                self.take(meaning, &name, &text)
                    .map_err(|cause| wrong(format!("invalid value {value:?} for {key}: {cause}")))?;
                self.from_file.insert(meaning.name());
                self.lists.extend(entry.items.map(|items| (meaning.name(), items)));
                self.notes.push(Note::FileSettingUsed { key, value });
            }
        }
        // Nothing is lost if the flag is set as well, as when the key only holds a YAML anchor.
        let is_set = |flag: &&str| self.is_turned_on(flag) || self.is_turned_on(misplaced::substitute(flag));
        let is_lost = |key: &&Misplaced| !key.flags.iter().any(is_set);
        match contents.misplaced.iter().find(is_lost) {
            Some(Misplaced { key, flags }) => Err(wrong(format!(
                "{key} has no effect there, so access would not be restricted. Write it as {} at the top level of the \
                 file's first document, or delete it",
                flags.join(" or ")
            ))),
            None => Ok(()),
        }
    }

    /// Whether the flag `name` is given, and is neither empty nor `false`.
    fn is_turned_on(&self, name: &str) -> bool {
        match self.value(name) {
            Value::Bool(is_on) => is_on,
            Value::Text(text) if text.is_empty() => false,
            _ => self.is_given(name),
        }
    }

    /// Applies [`DEFAULT_VARIABLES`] to the flags that are unset or empty, as in etcd's sample configuration
    /// file.
    fn read_defaults(&mut self, environment: &[(String, String)]) {
        for (variable, text) in environment.iter().filter(|(_, text)| !text.is_empty()) {
            if let Some((_, flag)) = DEFAULT_VARIABLES.iter().find(|(name, _)| name == variable)
                && self.given.get(flag).is_none_or(|value| *value == Value::Text(String::new()))
            {
                self.given.insert(flag, Value::Text(text.clone()));
                self.texts.insert((*flag).to_owned(), text.clone());
                self.notes.push(Note::VariableUsed { name: variable.clone(), value: text.clone() });
            }
        }
    }

    /// Whether the command line or the environment has set what `meaning` stands for.
    fn is_overridden(&self, meaning: Meaning) -> bool {
        let Meaning::Gate(gate) = meaning else {
            return self.is_given_outside_file(meaning.name());
        };
        let by_list = self.is_given_outside_file("feature-gates")
            && self.feature_gates().enabled(gate) != FeatureGates::default().enabled(gate);
        let by_switch = self.gates_by_former_flag.iter().any(|(name, _)| *name == gate);
        by_list || (by_switch && !self.from_file.contains(gate))
    }

    /// Returns the settings of all sources as `ETCD_*` variables, with which a member needs no other source.
    pub fn as_variables(&self) -> BTreeMap<String, String> {
        let variable = |flag: &str| VARIABLE_PREFIX.to_owned() + &flag.to_uppercase().replace('-', "_");
        self.texts
            .iter()
            .filter(|(flag, text)| *flag != "config-file" && !text.is_empty())
            .map(|(flag, text)| (variable(flag), text.clone()))
            .collect()
    }

    fn take(&mut self, meaning: Meaning, name: &str, text: &str) -> Result<(), String> {
        let flag_name = match meaning {
            Meaning::Flag(flag) | Meaning::Renamed(flag) => flag.name,
            Meaning::Gate(_) => name,
        };
        self.texts.insert(flag_name.to_owned(), text.to_owned());
        match meaning {
            Meaning::Flag(flag) => {
                if let Some(Value::Text(earlier)) = self.given.insert(flag.name, flag.read(text)?) {
                    self.earlier.entry(flag.name).or_default().push(earlier);
                }
            }
            Meaning::Renamed(flag) => {
                self.note_renamed(name, format!("--{}", flag.name));
                self.given.insert(flag.name, flag.read(text)?);
            }
            Meaning::Gate(gate) => {
                let value = go_value::parse_bool(text)?;
                self.note_renamed(name, format!("--feature-gates={gate}={value}"));
                self.gates_by_former_flag.push((gate, value));
            }
        }
        Ok(())
    }

    fn note_renamed(&mut self, name: &str, present: String) {
        self.notes.push(Note::Renamed { former: format!("--{name}"), present });
    }

    /// Refuses what is not served, and notes what has no effect. A default that is spelt out is neither.
    fn check_support(&mut self) -> Result<(), Ending> {
        let mut not_served = Vec::new();
        for flag in flags::all() {
            let Some(value) = self.given.get(flag.name) else {
                continue;
            };
            // A flag that etcd 3.7 no longer has is logged even then, so that its user learns of that.
            if *value == flag.default_value() && flag.name != "enable-v2" {
                continue;
            }
            match flag.standing {
                Support::Served => {}
                Support::NotServed => not_served.push(format!("--{}", flag.name)),
                Support::WithoutEffect(reason) => {
                    self.notes.push(Note::WithoutEffect { setting: format!("--{}", flag.name), reason })
                }
            }
        }
        if not_served.is_empty() {
            return Ok(());
        }
        Err(Ending::Invalid(format!(
            "not served yet by this server, and not safe to ignore: {}; start without {}",
            not_served.join(", "),
            if not_served.len() == 1 { "it" } else { "them" }
        )))
    }

    /// Everything there is to say, in the order it came up; leaves nothing behind.
    pub fn take_notes(&mut self) -> Vec<Note> {
        std::mem::take(&mut self.notes)
    }

    /// Whether the flag was given: on the command line, by a variable or in the file.
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Whether the flag was given on the command line or by a variable.
    pub(crate) fn is_given_outside_file(&self, name: &str) -> bool {
        self.is_given(name) && !self.from_file.contains(name)
    }

    /// Returns a note for each of the flags `names` that differs from its default, although `reason` makes it
    /// useless.
    pub(crate) fn unused(&self, names: &[&str], reason: &'static str) -> Vec<Note> {
        let flags = names.iter().filter_map(|name| flags::find(name));
        let changed = flags.filter(|flag| self.value(flag.name) != flag.default_value());
        let note = |flag: &flags::Flag| Note::WithoutEffect { setting: format!("--{}", flag.name), reason };
        changed.map(note).collect()
    }

    /// The items of a text flag that the file gave as a list, as they were written.
    pub fn items(&self, name: &str) -> Option<&[String]> {
        self.lists.get(name).map(Vec::as_slice)
    }

    /// Returns the values of a repeated text flag except the last, which [`Self::text`] returns.
    pub fn earlier(&self, name: &str) -> &[String] {
        self.earlier.get(name).map_or(&[], Vec::as_slice)
    }

    fn value(&self, name: &str) -> Value {
        self.given.get(name).cloned().unwrap_or_else(|| {
            flags::find(name)
                .expect("callers name flags of the table, and a test asks for each")
                .default_value()
        })
    }

    /// A switch.
    pub fn bool(&self, name: &str) -> bool {
        matches!(self.value(name), Value::Bool(true))
    }

    /// A signed number.
    pub fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Int(number) => number,
            other => mistyped(name, &other),
        }
    }

    /// An unsigned number.
    pub fn uint(&self, name: &str) -> u64 {
        match self.value(name) {
            Value::Uint(number) => number,
            other => mistyped(name, &other),
        }
    }

    /// A duration.
    pub fn duration(&self, name: &str) -> GoDuration {
        match self.value(name) {
            Value::Duration(duration) => duration,
            other => mistyped(name, &other),
        }
    }

    /// A text.
    pub fn text(&self, name: &str) -> String {
        match self.value(name) {
            Value::Text(text) => text,
            other => mistyped(name, &other),
        }
    }

    /// A list of URLs.
    pub fn urls(&self, name: &str) -> Vec<Url> {
        match self.value(name) {
            Value::Urls(urls) => urls,
            other => mistyped(name, &other),
        }
    }

    /// The feature gates, former switches included.
    pub fn feature_gates(&self) -> FeatureGates {
        let mut gates = match self.value("feature-gates") {
            Value::Gates(gates) => gates,
            other => mistyped("feature-gates", &other),
        };
        for (gate, value) in &self.gates_by_former_flag {
            gates.set(gate, *value);
        }
        gates
    }
}

/// Only a wrong accessor in this module's callers leads here, and a test calls them all.
#[expect(clippy::panic, reason = "a slip of the program, not of its input")]
fn mistyped(name: &str, value: &Value) -> ! {
    panic!("--{name} has the value {value:?}, which is of another type")
}
