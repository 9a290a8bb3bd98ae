//! [`Meaning`]: what the name of a setting stands for, including the names of etcd 3.5 and 3.6.

use super::parse::Arity;
use super::quantity;
use crate::config::feature_gates::GATES;
use crate::config::flags::{self, Flag, Kind};

/// What a name on the command line, in the environment or in the file stands for.
#[derive(Clone, Copy)]
pub(super) enum Meaning {
    Flag(&'static Flag),
    Renamed(&'static Flag),
    /// A switch of etcd 3.5 that has become this feature gate.
    Gate(&'static str),
}

pub(super) fn meaning(name: &str) -> Option<Meaning> {
    if let Some(flag) = flags::find(name) {
        return Some(Meaning::Flag(flag));
    }
    if let Some(flag) = flags::renamed(name) {
        return Some(Meaning::Renamed(flag));
    }
    let former = name.strip_prefix("experimental-")?;
    let gate = GATES.iter().find(|gate| !gate.former_flag.is_empty() && gate.former_flag == former)?;
    Some(Meaning::Gate(gate.name))
}

impl Meaning {
    /// The current name of the flag, or the name of the gate.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Flag(flag) | Self::Renamed(flag) => flag.name,
            Self::Gate(name) => name,
        }
    }

    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Flag(flag) | Self::Renamed(flag) => flag.kind,
            Self::Gate(_) => Kind::Bool,
        }
    }

    pub(super) fn arity(self) -> Arity {
        match self {
            Self::Flag(flag) | Self::Renamed(flag) => flag.arity(),
            Self::Gate(_) => Arity::Boolean,
        }
    }

    pub(super) fn check(self, text: &str) -> Result<(), String> {
        match self {
            Self::Flag(flag) | Self::Renamed(flag) => flag.read(text).map(|_| ()),
            Self::Gate(_) => quantity::boolean(text).map(|_| ()),
        }
    }
}
