//! The tables of the decision about space. The volume has 1,600 bytes, so its margin is 400 and its
//! reserve 100.

use std::time::Duration;

use kelson_storage::disk::DiskSpace;

use super::decision::{Data, Facts, LongReads, Pressure, Room, decide};
use super::holds::Pinned;

/// Returns the facts of a single member whose volume holds these things. Other programs have filled the rest
/// of it.
fn member([free, log, pinned, history, live]: [u64; 5]) -> Facts {
    let volume = Some(DiskSpace::new(free, 1600));
    Facts {
        data_volume: volume,
        log_volume: volume,
        log_bytes: log,
        segment_bytes: 64,
        used_bytes: pinned + history + live,
        pinned: Pinned { bytes: pinned, growth_bytes: pinned },
        data: Data { in_use_bytes: history + live, live_bytes: (live, live), ..Data::default() },
        is_voter: true,
        ..Facts::default()
    }
}

fn given_up(facts: &Facts) -> String {
    let decision = decide(facts);
    let all = [
        (decision.log.file_bytes < facts.log_bytes, "log"),
        (decision.gives_up_oldest_hold, "hold"),
        (decision.gives_up_long_reads, "reads"),
        (decision.cluster.history_fills_disks || decision.cluster.history_fills_quota, "history"),
        (decision.cluster.disks_are_full, "puts"),
    ];
    let names: Vec<_> = all.into_iter().filter_map(|(goes, name)| goes.then_some(name)).collect();
    names.join(" ")
}

#[test]
fn things_are_given_up_in_order_and_only_if_that_helps() {
    // Free, log, pinned, history, live.
    for (sizes, expected) in [
        ([400, 400, 400, 300, 100], ""),
        ([399, 401, 400, 300, 100], "log"),
        ([10, 790, 400, 300, 100], "log"),
        ([300, 100, 800, 300, 100], ""),
        ([300, 99, 801, 300, 100], "hold"),
        ([30, 10, 1160, 300, 100], "hold"),
        ([240, 80, 0, 1180, 100], ""),
        ([240, 70, 0, 1190, 100], "history"),
        ([80, 19, 0, 1401, 100], "history puts"),
        // Live data has filled the volume.
        ([150, 40, 50, 60, 1300], ""),
        ([80, 19, 0, 0, 1501], "puts"),
        // The last segments of the log never become free.
        ([99, 6, 0, 0, 1495], "puts"),
        ([100, 6, 0, 0, 1494], ""),
        // Another program has filled the volume.
        ([120, 30, 20, 10, 20], ""),
        ([20, 10, 0, 3, 2], "log puts"),
        ([30, 6, 0, 3, 2], ""),
        // The active segment cannot be released.
        ([24, 12, 0, 0, 2], "log puts"),
        ([25, 12, 0, 0, 2], "log"),
        ([120, 30, 0, 200, 20], "history"),
        ([10, 2, 0, 14, 2], "puts"),
        ([10, 2, 0, 15, 2], "history puts"),
        // A larger database needs the whole reserve.
        ([10, 2, 0, 89, 800], "puts"),
        ([10, 2, 0, 90, 800], "history puts"),
    ] {
        assert_eq!(given_up(&member(sizes)), expected, "{sizes:?}");
    }
}

#[test]
fn space_that_comes_back_or_is_unknown_costs_nothing() {
    let full = || member([60, 10, 0, 600, 100]);
    assert_eq!(given_up(&full()), "history puts");
    assert_eq!(given_up(&Facts { reusable_bytes: 800, ..full() }), "");
    assert_eq!(given_up(&Facts { is_rewriting: true, ..full() }), "");
    assert_eq!(given_up(&Facts { data_volume: None, log_volume: None, ..full() }), "");
}

#[test]
fn a_reader_that_has_caused_no_growth_goes_only_in_place_of_puts() {
    for (free, pinned, expected) in [(300, 900, ""), (100, 900, ""), (99, 900, "hold"), (10, 5, "puts")] {
        let mut facts = member([free, 0, pinned, 0, 100]);
        facts.pinned.growth_bytes = 0;
        assert_eq!(given_up(&facts), expected, "{free} {pinned}");
    }
}

#[test]
fn a_reader_stays_although_a_compaction_waits_for_its_pages() {
    for (free, is_deleting) in [(24, true), (25, true), (24, false)] {
        let mut facts = member([free, 0, 0, 600, 100]);
        facts.data.is_deleting = is_deleting;
        assert!(!decide(&facts).gives_up_oldest_hold, "{free} {is_deleting}");
    }
}

#[test]
fn history_that_takes_little_disk_space_stays() {
    let compressed = Facts { used_bytes: 16, ..member([10, 2, 0, 600, 100]) };
    assert_eq!(given_up(&compressed), "puts");
}

#[test]
fn the_log_makes_room_for_what_the_database_has_yet_to_write() {
    let facts = Facts { pending_bytes: 300, ..member([500, 700, 0, 300, 100]) };
    assert_eq!(given_up(&facts), "log");
    assert_eq!(decide(&facts).room.bytes, Some(150));
}

#[test]
fn a_log_on_another_volume_follows_that_volume() {
    let mut facts = member([300, 900, 1000, 0, 100]);
    let mut volume = DiskSpace::new(10_000, 16_000);
    volume.device = Some(2);
    facts.log_volume = Some(volume);
    assert_eq!(given_up(&facts), "hold");
    assert!(decide(&facts).log.retained_bytes > 900);
}

#[test]
fn the_cluster_pays_only_for_a_disk_that_its_quorum_needs() {
    let room = |pressure, bytes| Some(Room { pressure, bytes: Some(bytes), reserve_bytes: 100 });
    let (ample, short, full) =
        (room(Pressure::None, 1 << 40), room(Pressure::Short, 300), room(Pressure::Full, 50));
    let (old_release, down) = (Some(Room::default()), None);
    for (own_free, is_voter, others, expected, rate) in [
        (50, true, vec![ample, ample], "", None),
        (50, true, vec![old_release, old_release], "", None),
        (50, false, vec![ample], "", None),
        (50, true, vec![down, down], "", None),
        (50, true, vec![full, ample, ample, ample], "", None),
        (1 << 40, true, vec![full, ample], "", None),
        (1 << 40, true, vec![short, down], "", Some(60)),
        (150, true, vec![ample, down], "history", Some(20)),
        (1 << 40, true, vec![short, full], "history", Some(60)),
        (1 << 40, true, vec![full, down], "history puts", Some(10)),
        (1 << 40, true, vec![room(Pressure::Full, 5 << 20), down], "", Some(1 << 20)),
        (50, true, vec![full, ample], "history puts", Some(10)),
    ] {
        let facts = Facts { is_voter, other_voters: others, ..member([own_free, 0, 0, 1200, 100]) };
        assert_eq!(given_up(&facts), expected, "{facts:?}");
        assert_eq!(decide(&facts).cluster.write_bytes_per_second, rate, "{facts:?}");
    }
}

fn with_quota(in_use_bytes: u64, live_bytes: (u64, u64), has_alarm: bool) -> Facts {
    Facts {
        data: Data { quota_bytes: Some(100), in_use_bytes, live_bytes, has_alarm, ..Data::default() },
        ..member([1000, 0, 0, 0, 0])
    }
}

#[test]
fn history_goes_near_the_quota_if_that_prevents_or_may_clear_the_alarm() {
    for (in_use, live, has_alarm, expected) in [
        (79, (1, 1), false, ""),
        (80, (70, 70), false, "history"),
        (80, (71, 71), false, ""),
        (95, (70, 90), false, ""),
        (92, (87, 87), false, ""),
        (92, (87, 87), true, "history"),
        (89, (87, 87), true, ""),
        (99, (90, 90), true, ""),
        (99, (85, 95), true, "history"),
    ] {
        let facts = with_quota(in_use, live, has_alarm);
        assert_eq!(given_up(&facts), expected, "{facts:?}");
    }
}

#[test]
fn in_the_reserve_history_goes_by_its_share_of_the_room() {
    for (reserve, in_use, live, expected) in [
        (0, 108, 102, (false, false)),
        (10, 99, 94, (false, false)),
        (10, 103, 102, (false, false)),
        (10, 104, 102, (true, false)),
        (10, 106, 102, (true, true)),
        (10, 120, 110, (false, false)),
    ] {
        let mut facts = with_quota(in_use, (live, live), false);
        facts.data.quota_reserve_bytes = reserve;
        let cluster = decide(&facts).cluster;
        assert_eq!((cluster.history_fills_reserve, cluster.history_delays_writes), expected, "{facts:?}");
    }
}

#[test]
fn a_long_read_may_use_half_of_what_is_left_of_the_reserve() {
    for (in_use, growth, expected) in [(104, 3, false), (104, 4, true), (110, 0, true)] {
        let mut facts = with_quota(in_use, (100, 100), false);
        facts.data.quota_reserve_bytes = 10;
        let waited = Duration::from_secs(5);
        facts.long_reads = Some(LongReads { waited, quota_bytes: growth, ..LongReads::default() });
        assert_eq!(decide(&facts).gives_up_long_reads, expected, "{facts:?}");
    }
}

#[test]
fn long_reads_go_when_they_are_frozen_or_do_harm() {
    let at = |percent, has_alarm| with_quota(percent, (percent, percent), has_alarm);
    // Seconds waited, seconds idle, growth.
    for (mut facts, [waited, idle, growth], expected) in [
        (at(89, false), [3600, 59, 80], ""),
        (at(10, false), [60, 60, 0], "reads"),
        (at(90, false), [1, 0, 6], "reads"),
        (at(94, false), [600, 0, 3], ""),
        (at(99, true), [1, 0, 0], ""),
        (at(99, true), [2, 0, 0], "reads"),
        (member([400, 0, 0, 1100, 100]), [9, 0, 900], ""),
        (member([399, 0, 0, 1101, 100]), [9, 0, 900], "reads"),
    ] {
        facts.long_reads = Some(LongReads {
            waited: Duration::from_secs(waited),
            idle: Duration::from_secs(idle),
            disk_bytes: growth,
            quota_bytes: growth,
        });
        assert_eq!(given_up(&facts), expected, "{facts:?}");
    }
}

#[test]
fn a_follower_accepts_only_the_entries_that_its_log_and_its_database_can_take() {
    // KiB that are free for the database and for the log, in free pages, pending, and expected. The reserve
    // is 32 MiB.
    for (sizes, why) in [
        ([44_096, 44_096, 0, 0, 10_000], "a quarter"),
        ([44_096, 44_096, 0, 12_000, 4_000], "pending entries count twice"),
        ([44_096, 44_096, 0, 20_000, 0], "pending entries need it all"),
        ([14_096, 14_096, 0, 0, 2_500], "within the reserve"),
        ([14_000, 14_000, 100_000, 0, 3_500], "free pages do not help the log"),
        ([900_000, 12_000, 0, 0, 3_000], "the log's own volume is short"),
        ([900_000, 6_000, 0, 6_000, 0], "pending entries have half of it"),
        ([4_000, 4_000, 0, 56, 200], "small writes"),
        ([4_000, 4_000, 0, 300, 0], "small writes add up"),
    ] {
        let [data, log, reusable_bytes, pending_bytes, expected] = sizes.map(|kib: u64| kib << 10);
        let facts = Facts {
            data_volume: Some(DiskSpace::new(data, 1 << 30)),
            log_volume: Some(DiskSpace::new(log, 1 << 30)),
            reusable_bytes,
            pending_bytes,
            ..Facts::default()
        };
        assert_eq!(decide(&facts).intake_bytes, Some(expected), "{why}");
    }
    assert_eq!(decide(&Facts::default()).intake_bytes, None);
}
