//! Tests of the hub and its task, mostly against a model store that keeps all history.

mod example;
mod interleavings;
mod model;
mod quirks;
mod store;
mod task;
