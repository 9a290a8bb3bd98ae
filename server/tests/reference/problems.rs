//! Generates the page on problems from the table of problems and the reasons of a waiting member.

use kelson_shared::status::problem_kind::{Finder, Level, ProblemKind};
use kelson_shared::status::wait::Reason;

use super::{assert_page, link};

fn table(finder: Finder) -> String {
    let rows = ProblemKind::ALL.iter().filter(|kind| kind.finder() == finder).map(|kind| {
        let severity = match kind.level() {
            Level::Advice => "advice",
            Level::Varies => "either",
            Level::Fault | Level::Critical => "fault",
        };
        format!("| {} | {severity} | {} |\n", link(kind.name(), kind.link()), kind.meaning())
    });
    format!("| name | severity | meaning |\n|---|---|---|\n{}", rows.collect::<String>())
}

#[test]
fn the_page_is_current() {
    let reasons = Reason::ALL.iter().map(|reason| {
        let [name, meaning, _] = reason.texts();
        let (first, rest) = meaning.split_at(1);
        let text = format!("{}{rest}. {}", first.to_uppercase(), reason.details());
        format!("| `{name}` | {} |\n", text.trim_end())
    });
    let text = format!(
        "# Problems

The status page, `kelson status` and `kelson doctor` report these problems, each with its remedy. In
[JSON](report.md), the name is a problem's `kind` or a finding's `check`.

{}
## Found only by the doctor

{}
## A member that waits

Until a starting member is healthy, `/health`, `/readyz` and `/status/json` respond with 503 and one of these reasons:

| `reason` | meaning |
|---|---|
{}",
        table(Finder::Member),
        table(Finder::Doctor),
        reasons.collect::<String>()
    );
    assert_page("problems", &text);
}
