//! The scripts `start` and `push` in a cluster's directory, which call `kelson cluster`.

use super::digest::sha256_hex;
use super::directory::Directory;
use kelson_commands::common::output::say;

struct Script {
    name: &'static str,
    text: &'static str,
    /// The SHA-256 of the script that release 0.7.0 writes.
    released_digest: &'static str,
}

const SCRIPTS: [Script; 2] = [
    Script {
        name: "push",
        text: include_str!("push.sh"),
        released_digest: "eb162f09ca90bdc40bc3ef5035603b708f77b46b85cf5c49c3d583c2e6c96329",
    },
    Script {
        name: "start",
        text: include_str!("start.sh"),
        released_digest: "9aae506e04b34671f2c0ff85575686c5bd31b85604ce36a2d28f63f1e65345a4",
    },
];

/// Plans the scripts of a new directory.
pub(super) fn create(directory: &mut Directory) {
    for script in SCRIPTS {
        directory.create_script(script.name, script.text);
    }
}

/// Plans to replace the scripts of release 0.7.0, which do not ask the members. A script that was edited
/// stays, with a warning.
pub(crate) fn plan_update(directory: &mut Directory) {
    for script in SCRIPTS {
        match directory.read_text(script.name) {
            Ok(text) if sha256_hex(text.as_bytes()) == script.released_digest => {
                directory.replace(script.name, script.text.to_owned());
            }
            Ok(text) if !text.contains("kelson cluster") => say(&format!(
                "warning: {} is your own script, and does not run the checks of 'kelson cluster apply'\n",
                directory.show(script.name)
            )),
            // The script is current, or it is missing or unreadable and therefore cannot run.
            _ => {}
        }
    }
}
