//! Removed members that a container runtime restarts, whatever their exit status.

use std::time::Duration;

use kelson_jepsen::sim::script::Script;
use tokio::time::sleep;

#[test]
fn members_that_were_forced_out_form_no_cluster_while_the_survivor_is_down() {
    Script::run(async |cluster| {
        let survivor = cluster.leader().await;
        let former = [survivor % 3 + 1, (survivor + 1) % 3 + 1];
        cluster.put(survivor, "old").await;
        (1..=3).for_each(|member| cluster.kill(member));
        cluster.force(survivor).await;
        cluster.put(survivor, "new").await;

        cluster.say("the former members learn of their removal, which their logs do not show");
        for member in former {
            cluster.start_removed(member);
            cluster.until(|| !cluster.is_alive(member)).await;
        }

        cluster.say("nobody can tell them again, and they would be a quorum of the old cluster");
        cluster.kill(survivor);
        for _ in 0..3 {
            former.into_iter().for_each(|member| cluster.start_removed(member));
            sleep(Duration::from_secs(5)).await;
            assert!(!former.into_iter().any(|member| cluster.is_alive(member)));
        }

        cluster.start(survivor).await;
        assert_eq!(cluster.get(survivor).await.as_deref(), Ok("new"));
    });
}
