//! Compares the alert rules with the code.

mod alerts;
