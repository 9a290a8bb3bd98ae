//! Generates the page on the JSON reports from the doc comments of their structs.

use super::assert_page;

const SOURCES: [&str; 3] = [
    include_str!("../../shared/src/status/report.rs"),
    include_str!("../../commands/src/diagnosis/status/load.rs"),
    include_str!("../../commands/src/diagnosis/doctor/finding.rs"),
];

const INTRODUCTION: &str = "# The status report

| request | returns |
|---|---|
| `kelson status -w json` | a [Report](#report), with a list of [Load](#load) as `loads` |
| `kelson doctor -w json` | a [Diagnosis](#diagnosis) |
| `GET /status/json?prefix=PREFIX` | a [Report](#report), or status 400 for a malformed prefix |
| `POST /status/login`, with a [Login](#login) as `application/json` | a [Session](#session) |

With `dial=true`, the member first tests new connections to its peers, and concurrent requests share one round of them.
With auth, the report needs the root role, by a token or a client certificate, and each request for it adds a line to
the audit log. `--listen-metrics-urls` never serve these paths, and no page of another origin can read them.

Ids are hexadecimal strings, points in time are Unix milliseconds, and what is unknown or switched off is `null`. Later
releases can add fields and [problems](problems.md).
";

/// A struct or one of its fields.
struct Item {
    name: &'static str,
    /// The type of a field, without `Option` and `Vec`. A struct has none.
    content: Option<&'static str>,
    comment: String,
}

/// Returns each top-level struct of `source`, followed by its fields.
fn items(source: &'static str) -> Vec<Item> {
    let mut items = Vec::new();
    let mut comment = Vec::new();
    let mut is_in_struct = false;
    for line in source.lines() {
        if let Some(text) = line.trim_start().strip_prefix("/// ") {
            comment.push(text);
            continue;
        }
        let words: Vec<_> = line.split_whitespace().filter(|word| !word.starts_with("pub")).collect();
        let text = comment.join(" ").replace("`None`", "`null`").replace("[`", "`").replace("`]", "`");
        match words[..] {
            [first, ..] if first.starts_with(['#', '/']) => continue,
            ["struct", name, "{"] => {
                is_in_struct = true;
                items.push(Item { name, content: None, comment: text });
            }
            ["}"] => is_in_struct = false,
            [name, kind] if is_in_struct => {
                let content = kind.trim_end_matches(['>', ',']).rsplit('<').next();
                items.push(Item { name: name.trim_end_matches(':'), content, comment: text });
            }
            _ => assert!(!is_in_struct, "neither a field nor a comment: {line}"),
        }
        comment.clear();
    }
    items
}

#[test]
fn the_page_is_current() {
    let items: Vec<_> = SOURCES.into_iter().flat_map(items).collect();
    let is_struct = |name| items.iter().any(|item| item.content.is_none() && item.name == name);
    let mut text = INTRODUCTION.to_owned();
    for Item { name, content, comment } in &items {
        let description = if comment.is_empty() { String::new() } else { format!(": {comment}") };
        text += &match *content {
            None => format!("\n## {name}\n\n{comment}\n\n"),
            Some(kind) if is_struct(kind) => format!("* [`{name}`](#{}){description}\n", kind.to_lowercase()),
            Some(_) => format!("* `{name}`{description}\n"),
        };
    }
    assert_page("report", &text);
}
