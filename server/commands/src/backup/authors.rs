//! [`Authors`]: the users whose changes `--by` selects.

use kelson_shared::base::key_text::unescape;

use crate::common::arguments::{Arguments, invalid};
use crate::common::flag::Flag;
use crate::common::output::CommandError;

#[rustfmt::skip]
pub(crate) const BY: Flag = Flag::value("by", "", "Select only the changes of this user, as `history` shows the name; - is a \
    caller without one. It may be repeated.");

/// The names of some users. Without any, all users are selected.
#[derive(Default)]
pub(crate) struct Authors(Vec<Vec<u8>>);

impl Authors {
    /// Reads [`BY`].
    pub(crate) fn of(arguments: &Arguments) -> Result<Self, CommandError> {
        // An empty name comes from a variable that is not set.
        let name = |text| {
            let name = unescape(text).filter(|name| !name.is_empty());
            name.ok_or_else(|| {
                invalid("by", text, r"expected a name, in which a backslash begins \\ or \xNN")
            })
        };
        Ok(Self(arguments.all_given("by").into_iter().map(name).collect::<Result<_, _>>()?))
    }

    /// Returns how the name `user` of an archived change is shown and selected.
    pub(crate) fn shown(user: &str) -> &str {
        if user.is_empty() { "-" } else { user }
    }

    pub(crate) fn has(&self, user: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|name| name == Self::shown(user).as_bytes())
    }
}
