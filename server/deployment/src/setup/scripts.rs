//! The scripts `start` and `push` in a cluster's directory, which call `kelson cluster`.

use super::directory::Directory;
use kelson_commands::common::output::say;

/// The name and the text of each script.
const SCRIPTS: [(&str, &str); 2] = [("push", include_str!("push.sh")), ("start", include_str!("start.sh"))];

/// Plans the scripts of a new directory.
pub(super) fn create(directory: &mut Directory) {
    for (name, text) in SCRIPTS {
        directory.create_script(name, text);
    }
}

/// Warns of each script that does not ask the members, and so can delete a key that is in use.
pub(crate) fn warn_of_unchecked(directory: &Directory) {
    for (name, _) in SCRIPTS {
        // A script that is missing or unreadable cannot run.
        if directory.read_text(name).is_ok_and(|text| !text.contains("kelson cluster")) {
            say(&format!(
                "warning: {} is your own script or an outdated one, and does not run the checks of 'kelson cluster apply'\n",
                directory.show(name)
            ));
        }
    }
}
