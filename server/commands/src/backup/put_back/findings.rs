//! [`Findings`]: what the checks of a plan report.

/// Most findings of one kind that are printed.
const LINES_MAX: usize = 10;

/// What the user should know before a plan is applied. Each finding is one line.
pub(super) struct Findings {
    /// The words that tell how to make this command leave a key in the cluster as it is.
    pub keep: &'static str,
    pub warnings: Vec<String>,
    /// What would make the writes useless or harmful to a Kubernetes cluster. Only `--force` writes despite a
    /// hazard.
    pub hazards: Vec<String>,
}

impl Findings {
    pub(super) fn new(keep: &'static str) -> Self {
        Self { keep, warnings: Vec::new(), hazards: Vec::new() }
    }

    pub(super) fn add(&mut self, is_hazard: bool, finding: String) {
        match is_hazard {
            true => self.hazards.push(finding),
            false => self.warnings.push(finding),
        }
    }
}

/// Returns the first of `findings`, and a line that counts the others as further `things`.
pub(super) fn abridged(mut findings: Vec<String>, things: &str) -> Vec<String> {
    if findings.len() > LINES_MAX {
        let omitted = findings.split_off(LINES_MAX).len();
        findings.push(format!("further {things}: {omitted}"));
    }
    findings
}

/// Where the keys come from.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    Archive,
    Snapshot,
}

impl Origin {
    /// Returns its name in messages, which is also that of its group of commands.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Archive => "archive",
            Self::Snapshot => "snapshot",
        }
    }
}
