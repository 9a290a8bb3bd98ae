//! [`Authors`]: the users whose changes `--by` selects.

use clap::Args;
use kelson_shared::base::key_text::unescape;

use crate::common::values::KeyBytes;

/// The names of some users. Without any, all users are selected.
#[derive(Args, Clone, Default)]
pub(crate) struct Authors {
    /// Select only the changes of this user, as `history` shows the name; - is a caller without one. It may
    /// be repeated.
    #[arg(long, value_name = "USER", value_parser = name)]
    by: Vec<KeyBytes>,
}

impl Authors {
    /// Returns how the name `user` of an archived change is shown and selected.
    pub(crate) fn shown(user: &str) -> &str {
        if user.is_empty() { "-" } else { user }
    }

    pub(crate) fn has_all(&self) -> bool {
        self.by.is_empty()
    }

    pub(crate) fn has(&self, user: &str) -> bool {
        self.has_all() || self.by.iter().any(|name| name == Self::shown(user).as_bytes())
    }
}

fn name(text: &str) -> Result<KeyBytes, &'static str> {
    // An empty name comes from a variable that is not set.
    unescape(text)
        .filter(|name| !name.is_empty())
        .ok_or(r"expected a name, in which a backslash begins \\ or \xNN")
}
