//! Generates the page on metrics from the declarations that a running member prints.

use std::collections::BTreeSet;

use kelson_launcher::Cluster;
use kelson_launcher::http::get;

use super::assert_page;

#[tokio::test]
async fn the_page_is_current() {
    let prepare = || Cluster::new(crate::KELSON.as_ref(), tempfile::tempdir().unwrap(), 1, &[]);
    let cluster = Cluster::start(prepare).await;
    let (_, scrape) = get(cluster.endpoint(0), "/metrics").await;
    let declared = scrape.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let own: BTreeSet<_> = declared.filter(|(name, _)| name.starts_with("kelson_")).collect();
    let items: String = own.iter().map(|(name, help)| format!("* `{name}`: {help}\n")).collect();
    let text = format!(
        "# Metrics

A member has [etcd's metrics](differences.md#metrics), and those below. A name that ends in `_total` is a counter.
`/metrics` gives each metric's type and description, also for the `kelson_shadow_*` of `kelson shadow`.

{items}"
    );
    assert_page("metrics", &text);
}
