//! The types of the table of `waits`: a [`Group`] has [`Scenario`]s, and each time that a scenario returns
//! under one [`Condition`] is a row.

use std::pin::Pin;
use std::time::Duration;

use super::target::{Fixture, Target};
use super::verdict::FACTOR_MAX;

/// The circumstances in which a scenario runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// The scenario is the only client, and connects directly.
    Idle,
    /// Another client puts 200 keys a second.
    Writes,
    /// The scenario connects through HAProxy, with HTTP/2 on both sides.
    Proxy,
    /// The scenario connects over a link with a round trip of 100 ms.
    SlowLink,
}

/// Only [`Condition::Idle`].
pub(super) const IDLE: &[Condition] = &[Condition::Idle];
/// Both conditions with a direct connection.
pub(super) const DIRECT: &[Condition] = &[Condition::Idle, Condition::Writes];
/// Every condition but the slow link, for transfers that the link would only make long.
pub(super) const LOCAL: &[Condition] = &[Condition::Idle, Condition::Writes, Condition::Proxy];
/// Every condition.
pub(super) const ALL: &[Condition] =
    &[Condition::Idle, Condition::Writes, Condition::Proxy, Condition::SlowLink];

impl Condition {
    /// Returns the words that end the label of a row.
    pub(super) fn suffix(self) -> &'static str {
        match self {
            Self::Idle => "",
            Self::Writes => " (during writes)",
            Self::Proxy => " (through a proxy)",
            Self::SlowLink => " (100 ms link)",
        }
    }
}

/// Scenarios on one subject, which share a fixture.
pub(super) struct Group {
    pub(super) name: &'static str,
    pub(super) fixture: Fixture,
    pub(super) scenarios: Vec<Scenario>,
}

type Running<'a> = Pin<Box<dyn Future<Output = anyhow::Result<Vec<Duration>>> + 'a>>;

/// A sequence of requests or commands, of which one or more are timed.
///
/// A scenario checks every response, and returns an error for a wrong one. It prepares its own state, so that
/// it can be repeated and selected alone.
pub(super) struct Scenario {
    /// The name of each time that the scenario returns.
    pub(super) names: Vec<&'static str>,
    pub(super) conditions: &'static [Condition],
    /// The multiple of etcd's time that Kelson may take.
    pub(super) factor_max: f64,
    run: Box<dyn Fn(&mut Target) -> Running<'_>>,
}

impl Scenario {
    /// Returns a scenario that times one step.
    pub(super) fn one(
        name: &'static str,
        conditions: &'static [Condition],
        run: impl AsyncFn(&mut Target) -> anyhow::Result<Duration> + Copy + 'static,
    ) -> Self {
        Self {
            names: vec![name],
            conditions,
            factor_max: FACTOR_MAX,
            run: Box::new(move |target| Box::pin(async move { Ok(vec![run(target).await?]) })),
        }
    }

    /// Returns a scenario that times one step for each of `names`.
    pub(super) fn steps<const N: usize>(
        names: [&'static str; N],
        conditions: &'static [Condition],
        run: impl AsyncFn(&mut Target) -> anyhow::Result<[Duration; N]> + Copy + 'static,
    ) -> Self {
        Self {
            names: names.into(),
            conditions,
            factor_max: FACTOR_MAX,
            run: Box::new(move |target| Box::pin(async move { Ok(run(target).await?.into()) })),
        }
    }

    /// Returns this scenario with another limit.
    pub(super) fn allowing(self, factor_max: f64) -> Self {
        Self { factor_max, ..self }
    }

    /// Runs the scenario once, and returns a time for each of its names.
    pub(super) fn run<'a>(&self, target: &'a mut Target) -> Running<'a> {
        (self.run)(target)
    }
}
