//! Mutation testing. [`mutant!`](crate::mutant!) guards a deliberate bug, to check that the tests detect it.
//!
//! A mutant is an `if mutant!("fsync-retried")` at the place where the mistake could have been made.
//! `jepsen-like-tests/src/mutants.rs` lists each with the checker that must detect it, and
//! `cargo xtask mutants` runs those checkers. In an ordinary build the macro is the constant `false` and
//! generates no code. With the `mutants` feature, `KELSON_MUTANT` selects the active mutant.

/// Whether the mutant with this name is enabled; `false` without the feature `mutants`.
#[cfg(not(feature = "mutants"))]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        false
    };
}

/// Whether the mutant with this name is enabled; `false` without the feature `mutants`.
#[cfg(feature = "mutants")]
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        $crate::instrument::mutant::is_on($name)
    };
}

/// An ordinary build has no mutants, which is checked at compile time.
#[cfg(not(feature = "mutants"))]
const _: () = assert!(!crate::mutant!("ack-before-fsync"));

#[cfg(feature = "mutants")]
pub use switch::is_on;

#[cfg(feature = "mutants")]
mod switch {
    use std::sync::OnceLock;

    /// The variable that selects the mutant of this process.
    const MUTANT: &str = "KELSON_MUTANT";
    /// The variable that names a file to create when the mutated code runs. A test that fails without
    /// creating the file has failed for another reason.
    const REACHED: &str = "KELSON_MUTANT_REACHED";

    /// Whether `KELSON_MUTANT` selects `mutant`. Each may be a name or a number. The variable is read once.
    pub fn is_on(mutant: &str) -> bool {
        static SELECTED: OnceLock<Option<String>> = OnceLock::new();
        let is_on = SELECTED.get_or_init(|| std::env::var(MUTANT).ok()).as_deref() == Some(mutant);
        if is_on {
            report_reached();
        }
        is_on
    }

    fn report_reached() {
        static REPORTED: OnceLock<()> = OnceLock::new();
        REPORTED.get_or_init(|| {
            if let Some(path) = std::env::var_os(REACHED) {
                // If the write fails, the runner reports the mutant as not caught.
                let _ = std::fs::write(path, "");
            }
        });
    }
}
