//! Tests of the diagnosis, on reports that are made up.

use kelson_shared::config::urls::Url;
use kelson_shared::status::problem_kind::Severity::Fault;
use kelson_shared::status::problem_kind::{DISK_ALARM_REMEDY, NOSPACE_LINK, ProblemKind, QUOTA_ALARM_REMEDY};
use kelson_shared::status::report::{
    ClientCertificate, ClientCertificates, Election, FailedDial, Link, Listener, Member, Problem, Quotas,
    Report, Snapshot,
};
use kelson_shared::status::wait::{Reason, Wait};

use super::diagnosis::diagnose;
use super::finding::{Diagnosis, Finding};
use super::survey::{ClusterReports, Waiting};

const NOW_MS: u64 = 1_000_000_000;

/// Returns the reports of a healthy cluster with a member for each letter of `ids`. The first leads.
fn cluster(ids: &str) -> Vec<Report> {
    let member = |(place, id): (usize, char)| Member {
        id: id.into(),
        name: id.into(),
        role: if place == 0 { "leader" } else { "follower" }.to_owned(),
        is_connected: true,
        ..Member::default()
    };
    let report = |id: char| {
        let mut report = Report {
            time_ms: NOW_MS,
            member_id: id.into(),
            members: ids.chars().enumerate().map(member).collect(),
            ..Report::default()
        };
        report.backup.scheduled_time_ms = ids.starts_with(id).then_some(NOW_MS);
        report
    };
    ids.chars().map(report).collect()
}

fn findings(reports: Vec<Report>) -> Vec<Finding> {
    diagnose(&ClusterReports { reports, ..ClusterReports::default() })
}

/// Returns the checks that fire, each fault with a `!` and its member.
fn labels(reports: Vec<Report>) -> String {
    let label = |found: Finding| {
        assert!(!found.remedy.is_empty(), "{found:?}");
        match found.severity {
            Fault => format!("{}!{}", found.check, found.member_id.unwrap_or_default()),
            _ => found.check,
        }
    };
    findings(reports).into_iter().map(label).collect::<Vec<_>>().join(" ")
}

/// Returns the labels of three healthy members after `change` of the leader's report.
fn checks(change: impl FnOnce(&mut Report)) -> String {
    let mut reports = cluster("abc");
    change(&mut reports[0]);
    labels(reports)
}

/// Makes the dials fail that `dials` lists as pairs of letters, with `*` for all members.
fn fail(reports: &mut [Report], dials: &str, error: &str) {
    for dial in dials.split_whitespace() {
        let is = |at: usize, id: &str| ["*", id].contains(&&dial[at..=at]);
        for report in reports.iter_mut().filter(|report| is(0, &report.member_id)) {
            let own = report.member_id.clone();
            for member in report.members.iter_mut().filter(|member| member.id != own && is(1, &member.id)) {
                (member.is_connected, member.dial_error) = (false, Some(error.to_owned()));
            }
        }
    }
}

fn forget_leader(report: &mut Report) {
    report.members[0].role = "follower".to_owned();
}

#[test]
fn failed_dials_are_put_on_the_member_that_has_the_fault() {
    // The members, those that give a report, the failed dials, the members without a leader, and the
    // findings.
    for (ids, asked, dials, leaderless, expected) in [
        ("abc", "abc", "", "", ""),
        ("abc", "a", "", "", ""),
        ("abc", "ab", "*c", "", "unreachable!c"),
        ("abc", "abc", "*c c*", "c", "unreachable!c"),
        ("abc", "abc", "*c", "c", "one_way_link!c"),
        ("abc", "abc", "c*", "", "one_way_link!c"),
        ("abc", "abc", "bc", "", "one_way_link!c"),
        ("abc", "abc", "bc cb", "", "unreachable!"),
        ("abc", "abc", "**", "abc", "no_leader! unreachable!"),
        ("abc", "ab", "**", "ab", "no_leader! unreachable!c unreachable!"),
        ("abc", "a", "**", "a", "no_leader! unreachable!b unreachable!c"),
        ("abc", "a", "**", "", "no_leader! unreachable!b unreachable!c"),
        ("abcde", "abc", "*d *e", "", "unreachable!d unreachable!e"),
        ("abc", "abc", "", "c", "no_leader!c"),
        ("abcde", "abcd", "*e *d d*", "d", "unreachable!e unreachable!d"),
        ("abcde", "abcde", "be eb ce ec", "", "unreachable!e"),
        ("abcde", "abcde", "bc cb de ed", "", "unreachable!"),
        (
            "abcde",
            "abcde",
            "*c c* *d d* *e e*",
            "bcde",
            "no_leader! unreachable!c unreachable!d unreachable!e",
        ),
    ] {
        let mut reports = cluster(ids);
        reports.retain(|report| asked.contains(&report.member_id));
        fail(&mut reports, dials, "");
        let lacking = reports.iter_mut().filter(|report| leaderless.contains(&report.member_id));
        lacking.for_each(forget_leader);
        assert_eq!(labels(reports), expected, "{ids} {asked} {dials}");
    }
}

#[test]
fn a_quorum_is_at_risk_only_if_the_leader_says_so() {
    let risk = Problem { kind: "quorum_at_risk".to_owned(), ..Problem::default() };
    for (reporter, expected) in [(0, "quorum_at_risk"), (1, "")] {
        let mut reports = cluster("abc");
        reports[reporter].problems.push(risk.clone());
        assert_eq!(labels(reports.clone()), expected);
        assert!(findings(reports).iter().all(|found| found.text.starts_with("Member a: ")));
    }
}

#[test]
fn a_member_that_gave_no_report_but_dials_in_is_running() {
    let mut reports = cluster("abc");
    reports.pop();
    fail(&mut reports, "*c", "Connection refused (os error 111)");
    let (from_id, to_id) = ("c".to_owned(), "a".to_owned());
    reports[0].one_way_links.push(Link { from_id, to_id });
    let found = findings(reports).remove(0);
    assert!(found.text.starts_with("Member c runs, but cannot be dialed by a, b"), "{found:?}");
    assert!(!found.remedy.contains("Start"), "{found:?}");
}

#[test]
fn a_member_that_waits_has_one_finding_and_is_not_told_to_force_if_it_is_cut_off() {
    for (reason, dials, expected) in [
        (Reason::NoQuorum, "*c", "unreachable"),
        (Reason::CatchingUp, "", "waiting"),
        (Reason::Starting, "*c", "waiting"),
    ] {
        let mut reports = cluster("abc");
        reports.pop();
        fail(&mut reports, dials, "");
        let waiting = vec![Waiting {
            url: Url::parse("http://c:2379").unwrap(),
            member_id: Some("c".to_owned()),
            wait: Wait::named(reason),
        }];
        let found = diagnose(&ClusterReports { reports, waiting, ..ClusterReports::default() });
        let found: Vec<_> =
            found.iter().map(|finding| (&*finding.check, finding.member_id.as_deref())).collect();
        assert_eq!(found, [(expected, Some("c"))], "{reason:?}");
    }
}

#[test]
fn a_cluster_that_has_never_formed_is_not_told_to_force() {
    let of_last_release = r#"{"health":"false","outcome":"wait","reason":"no_quorum","error":"it has no leader",
        "remedy":"Start a survivor with --force-new-cluster."}"#;
    for wait in [Wait::named(Reason::NoQuorum), serde_json::from_str(of_last_release).unwrap()] {
        let waiting = vec![Waiting { url: Url::parse("http://c:2379").unwrap(), member_id: None, wait }];
        let remedy = diagnose(&ClusterReports { waiting, ..ClusterReports::default() }).remove(0).remedy;
        assert!(remedy.contains("peer certificate") && !remedy.contains("force"), "{remedy}");
    }
}

/// Returns the first line of each finding that the doctor prints.
fn headlines(survey: &ClusterReports) -> Vec<String> {
    let text = Diagnosis::new(&survey.reports, diagnose(survey)).text(survey);
    let lines = text.lines().filter(|line| line.starts_with("FAULT") || line.starts_with("advice"));
    lines.map(|line| line[8..].to_owned()).collect()
}

#[test]
fn a_dead_member_is_one_finding_and_another_endpoint_keeps_its_own() {
    for (endpoint, count) in [("http://c:2379", 1), ("http://typo:2379", 2)] {
        let mut reports = cluster("abc");
        reports.pop();
        fail(&mut reports, "*c", "");
        reports[0].problems.push(Problem::new(ProblemKind::QuorumAtRisk, None, "Only 2 of 3."));
        let dead = Member { client_urls: vec!["http://c:2379".to_owned()], ..reports[0].members[2].clone() };
        let survey = ClusterReports {
            reports,
            failed_endpoints: vec![(Url::parse(endpoint).unwrap(), "refused".to_owned())],
            unchecked: vec![(dead, "refused".to_owned())],
            ..ClusterReports::default()
        };
        assert!(diagnose(&survey).iter().any(|finding| finding.is(ProblemKind::Endpoint)), "JSON keeps it");
        let lines = headlines(&survey);
        assert!(lines.len() == count && lines[count - 1].ends_with("would lose the quorum."), "{lines:?}");
    }
}

#[test]
fn a_full_quota_is_said_once() {
    let (full, alarm) = ("Members a, b, c: It is full.", "NOSPACE alarm of members a, b: puts are refused.");
    for (remedy, expected) in
        [(None, &[full][..]), (Some(QUOTA_ALARM_REMEDY), &[alarm]), (Some(DISK_ALARM_REMEDY), &[alarm, full])]
    {
        let mut reports = cluster("abc");
        for report in &mut reports {
            report.problems.push(Problem::new(ProblemKind::Quota, Some(&report.member_id), "It is full."));
            for (id, remedy) in ["a", "b"].into_iter().filter_map(|id| Some((id, remedy?))) {
                let text = format!("NOSPACE alarm of member {id}: puts are refused.");
                let problem = Problem::about(ProblemKind::Alarm, id, text).with_remedy(remedy);
                report.problems.push(Problem { link: Some(NOSPACE_LINK.to_owned()), ..problem });
            }
        }
        assert_eq!(headlines(&ClusterReports { reports, ..ClusterReports::default() }), expected);
    }
}

#[test]
fn a_lost_quorum_comes_before_the_remedies_that_need_one() {
    let mut reports = cluster("abc");
    reports.truncate(1);
    fail(&mut reports, "**", "");
    let found = diagnose(&ClusterReports {
        reports,
        failed_endpoints: vec![(Url::parse("http://c:2379").unwrap(), "refused".to_owned())],
        ..ClusterReports::default()
    });
    let checks: Vec<_> = found.iter().map(|finding| &*finding.check).collect();
    assert_eq!(checks, ["no_leader", "endpoint", "unreachable", "unreachable"]);
}

#[test]
fn a_cluster_is_said_to_serve_nothing_only_if_the_voters_without_a_report_are_no_quorum() {
    for (ids, reporting, is_certain) in
        [("abc", 1, false), ("abcde", 2, false), ("ab", 1, true), ("abcd", 2, true)]
    {
        let mut reports = cluster(ids);
        reports.truncate(reporting);
        for unheard in ids[reporting..].chars() {
            fail(&mut reports, &format!("*{unheard}"), "Connection refused");
        }
        let found = diagnose(&ClusterReports { reports, ..ClusterReports::default() });
        assert_eq!(found[0].check, "no_leader");
        assert_eq!(found[0].text.contains("serves no writes"), is_certain, "{ids}");
    }
}

#[test]
fn the_most_telling_error_of_a_member_is_its_cause_and_that_of_another_is_not() {
    let mut reports = cluster("abcde");
    reports.pop();
    fail(&mut reports, "*d d*", "unexpected end of file");
    fail(&mut reports, "db", "Connection refused (os error 111)");
    fail(&mut reports, "*e", "failed to lookup address information: Try again");
    let texts: Vec<_> = findings(reports).into_iter().map(|found| found.text).collect();
    assert_eq!(
        texts,
        [
            "Member e is unreachable: a DNS name does not resolve (a dials e: failed to lookup address information: Try again).",
            "Member d runs, but is cut off from a, b, c: the connection is refused (d dials b: Connection refused (os error 111))."
        ]
    );
}

#[test]
fn parts_that_were_forced_or_restored_apart_are_told_from_members_that_lag() {
    let with_forced = |has_quorum: bool| {
        let mut reports = cluster("abc");
        fail(&mut reports, "*c", "");
        reports[2] = Report { term: 1, ..cluster("c").remove(0) };
        reports.iter_mut().take(2).filter(|_| !has_quorum).for_each(forget_leader);
        labels(reports)
    };
    assert_eq!(with_forced(true), "split! voters");
    assert_eq!(with_forced(false), "other_history!a other_history!b voters");

    let with_history = |leader: Option<usize>| {
        let mut reports = cluster("abc");
        for (report, id) in reports.iter_mut().zip(["1", "1", "2"]) {
            report.history_id = Some(id.to_owned());
        }
        forget_leader(&mut reports[2]);
        leader.inspect(|place| reports[2].members[*place].role = "leader".to_owned());
        labels(reports)
    };
    assert_eq!(with_history(None), "other_history!c");
    assert_eq!(with_history(Some(2)), "split! backup_age");
    assert_eq!(with_history(Some(0)), "", "it has not applied the new id yet");

    let mut grown = cluster("abcde");
    grown[1].members.pop();
    assert_eq!(labels(grown), "member_lists");
}

#[test]
fn a_problem_of_the_cluster_is_reported_once_and_lag_only_without_a_known_cause() {
    let problem = |kind: &str, member_id: Option<&str>| {
        Problem { kind: kind.to_owned(), member_id: member_id.map(str::to_owned), ..Problem::default() }
            .complete()
    };
    let mut reports = cluster("abc");
    for report in &mut reports {
        report.problems = vec![problem("downgrade", None), problem("lag", Some("c"))];
    }
    assert_eq!(labels(reports.clone()), "lag!c downgrade");
    fail(&mut reports, "*c", "");
    assert_eq!(labels(reports), "one_way_link!c downgrade");
}

#[test]
fn a_member_that_is_unable_to_serve_is_a_fault_unless_its_cause_is_one() {
    let with = |kinds: &[&str], dials| {
        let problem = |kind: &&str| Problem {
            kind: (*kind).to_owned(),
            member_id: Some("c".to_owned()),
            is_critical: true,
            ..Problem::default()
        };
        let mut reports = cluster("abc");
        reports[2].problems = kinds.iter().map(problem).map(Problem::complete).collect();
        fail(&mut reports, dials, "");
        labels(reports)
    };
    assert_eq!(with(&["unable_to_serve"], ""), "unable_to_serve!c");
    assert_eq!(with(&["unable_to_serve", "stalled_disk"], ""), "stalled_disk!c");
    assert_eq!(with(&["unable_to_serve"], "*c"), "one_way_link!c");
    assert_eq!(with(&["no_quorum"], "*c c*"), "unreachable!c");
}

#[test]
fn a_kind_from_another_release_keeps_its_name_and_severity() {
    for (is_critical, expected) in [(false, "new_kind"), (true, "new_kind!a")] {
        let sent = serde_json::json!({
            "kind": "new_kind", "is_critical": is_critical, "text": "", "member_id": "a",
            "parts": {"symptom": "", "names_member": false},
        });
        let problem: Problem = serde_json::from_value(sent).unwrap();
        assert_eq!(checks(|report| report.problems.push(problem.complete())), expected);
    }
}

#[test]
fn only_a_slow_or_stalled_disk_replaces_the_advice_about_fsyncs() {
    for (kind, is_advised) in [("full_disk", true), ("slow_disk", false), ("stalled_disk", false)] {
        let found = checks(|report| {
            report.members[0].fsync_us = Some(20_000);
            report.problems.push(Problem {
                kind: kind.to_owned(),
                member_id: Some("a".to_owned()),
                ..Problem::default()
            });
        });
        assert!(found.contains(kind), "{found}");
        assert_eq!(found.contains("disk_latency"), is_advised, "{found}");
    }
}

#[test]
fn each_threshold_is_reported_once_it_is_reached() {
    let at = |step: u64| {
        checks(|report| {
            report.members[0].fsync_us = Some(9_999 + step);
            report.members[1].round_trip_us = Some(49_999 + step);
            report.revision = 99_999 + step;
            report.backup.scheduled_time_ms = Some(NOW_MS - (89_999 + step) * 1000);
            let election = Election {
                time_ms: NOW_MS - 900_001 + step,
                former_leader_id: Some("b".to_owned()),
                ..Election::default()
            };
            report.elections = vec![election; 4];
        })
    };
    assert_eq!(at(0), "");
    assert_eq!(at(1), "elections! disk_latency slow_link compaction backup_age");
}

#[test]
fn a_release_that_is_too_old_is_named_and_no_replacement_is_advised() {
    let mut reports = cluster("abc");
    reports[2].version = "0.9.0".to_owned();
    fail(
        &mut reports,
        "*c c*",
        &format!("member c runs Kelson 0.9.0, but {}", kelson_raft::network::release::REFUSAL_WORDS),
    );
    let found = findings(reports);
    assert_eq!(found.len(), 2, "{found:?}");
    for finding in found {
        assert!(
            finding.text.contains("Kelson 0.9.0") && finding.remedy.contains("one release at a time"),
            "{finding:?}"
        );
    }
}

#[test]
fn members_are_compared_with_each_other() {
    assert_eq!(checks(|report| report.version = "7.0.0".to_owned()), "versions");
    assert_eq!(checks(|report| report.cluster_id = "f".to_owned()), "cluster_id! backup_age");
    assert_eq!(checks(|report| report.database.quota_bytes = Some(1)), "quotas");
    let encrypts = |report: &mut Report| report.database.encryption_key = Some("k".to_owned());
    assert_eq!(checks(encrypts), "encryption");
    let mut reports = cluster("abc");
    reports[1].feature_level = 3;
    forget_leader(&mut reports[1]);
    reports[1].members[2].role = "leader".to_owned();
    assert_eq!(labels(reports), "leaders feature_levels");
    assert_eq!(checks(|report| report.members[2].role = "learner".to_owned()), "voters");
}

#[test]
fn a_restore_and_a_snapshot_job_are_no_findings() {
    let restored = checks(|report| {
        (report.revision, report.compact_revision) = (1 << 50, (1 << 50) - 999_999);
        report.backup.scheduled_time_ms = None;
        report.backup.snapshot = Some(Snapshot { time_ms: NOW_MS, ..Snapshot::default() });
    });
    assert_eq!(restored, "");
}

#[test]
fn a_port_is_open_unless_it_is_local_or_asks_who_connects() {
    // Local, for peers, with TLS, with certificates, with auth.
    for (flags, expected) in [
        ([false, false, false, false, false], "open_port"),
        ([true, false, false, false, false], ""),
        ([false, false, true, false, false], "open_port"),
        ([false, false, true, true, false], ""),
        ([false, false, true, false, true], ""),
        ([false, false, false, false, true], "open_port"),
        ([false, true, true, false, true], "open_port"),
        ([false, true, true, true, false], ""),
    ] {
        let [is_local, is_for_peers, has_tls, requires_certificate, auth_enabled] = flags;
        let found = checks(|report| {
            report.auth_enabled = auth_enabled;
            report.listeners.push(Listener {
                is_local,
                is_for_peers,
                has_tls,
                requires_certificate,
                ..Listener::default()
            });
        });
        assert_eq!(found, expected, "{flags:?}");
    }
}

#[test]
fn the_remedy_for_an_endpoint_names_the_certificate_that_failed() {
    for (cause, advice) in [
        ("invalid peer certificate: certificate expired: verification time 9 (UNIX)", "Renew it"),
        (
            "invalid peer certificate: certificate not valid yet: verification time 9 (UNIX)",
            "correct the clock",
        ),
        ("invalid peer certificate: UnknownIssuer", "--cacert is the CA"),
        ("received fatal alert: CertificateExpired", "--cert has not expired"),
        ("received fatal alert: UnknownCA", "--trusted-ca-file"),
        ("received fatal alert: ProtocolVersion", "Check that the member runs"),
        ("Connection refused (os error 111)", "Check that the member runs"),
    ] {
        let url = Url::parse("https://10.0.0.1:2379").unwrap();
        let found = diagnose(&ClusterReports {
            failed_endpoints: vec![(url, cause.to_owned())],
            ..ClusterReports::default()
        });
        assert!(found[0].remedy.contains(advice), "{cause}: {found:?}");
    }
}

#[test]
fn a_member_that_a_restore_has_forgotten_is_the_only_fault() {
    for still_names_a_leader in [false, true] {
        let (mut restored, mut old) = (cluster("abc"), cluster("xyz"));
        for report in restored.iter_mut().chain(&mut old) {
            for (place, member) in report.members.iter_mut().enumerate() {
                member.peer_urls = vec![format!("http://m{place}:2380")];
            }
        }
        fail(&mut restored, "*c", "cluster ID mismatch");
        fail(&mut old, "z*", "cluster ID mismatch");
        let mut forgotten = old.remove(2);
        (forgotten.cluster_id, forgotten.term) = ("old".to_owned(), 9);
        if !still_names_a_leader {
            forget_leader(&mut forgotten);
        }
        restored[2] = forgotten;
        assert_eq!(labels(restored), "cluster_id!z");
    }
}

#[test]
fn kubernetes_is_advised_to_compact_near_the_quota_and_members_to_agree() {
    let with = |flags: [bool; 3], rules: [&str; 3], is_used_by_kubernetes| {
        let mut reports = cluster("abc");
        for (place, report) in reports.iter_mut().enumerate() {
            report.database.quota_bytes = Some(1000);
            report.quotas = Quotas {
                compacts_near_quota: flags[place],
                prefix_rules: Some(rules[place].to_owned()),
                is_used_by_kubernetes,
                ..Quotas::default()
            };
        }
        labels(reports)
    };
    assert_eq!(with([false; 3], [""; 3], false), "");
    assert_eq!(with([true; 3], [""; 3], true), "");
    assert_eq!(with([false; 3], [""; 3], true), "compact_near_quota");
    assert_eq!(with([true, true, false], [""; 3], false), "quotas");
    assert_eq!(with([true; 3], ["/a/=1", "/a/=1", ""], false), "quotas");
}

#[test]
fn a_distant_witness_is_no_finding_and_a_cluster_of_witnesses_is_a_fault() {
    let with_witness = |round_trip_us| {
        let mut reports = cluster("bca");
        reports.pop();
        for report in &mut reports {
            (report.members[2].is_witness, report.members[2].round_trip_us) = (true, Some(round_trip_us));
        }
        let unchecked = vec![(reports[0].members[2].clone(), "it advertises no client URL".to_owned())];
        let findings = diagnose(&ClusterReports { reports, unchecked, ..ClusterReports::default() });
        findings.into_iter().map(|found| found.check).collect::<Vec<_>>()
    };
    assert_eq!(with_witness(349_999), [""; 0]);
    assert_eq!(with_witness(350_000), ["slow_link"; 2]);
    let mut reports = cluster("abc");
    reports.iter_mut().flat_map(|report| &mut report.members).for_each(|member| member.is_witness = true);
    assert_eq!(labels(reports), "only_witnesses!");
}

/// Returns the reports of three voters and of the replica `b`. Each link is judged by its end with the lower
/// id, so both kinds of end judge one.
fn with_replica(round_trip_us: u64) -> Vec<Report> {
    let mut reports = cluster("abcd");
    for report in &mut reports {
        report.max_learners = 1;
        (report.members[1].role, report.members[1].has_replica_flag) = ("replica".to_owned(), true);
        for member in &mut report.members {
            member.round_trip_us = ((member.id == "b") != (report.member_id == "b")).then_some(round_trip_us);
        }
    }
    reports
}

#[test]
fn a_voter_without_the_archive_of_the_others_gets_advice_unless_it_is_a_witness() {
    let mut reports = cluster("abc");
    for report in &mut reports[..2] {
        report.archive = Some(Default::default());
    }
    assert_eq!(labels(reports.clone()), "archive_settings");
    assert!(findings(reports.clone())[0].remedy.contains("cannot upload the changes when the others fail"));
    for report in &mut reports {
        report.members[2].is_witness = true;
    }
    assert_eq!(labels(reports), "");
}

#[test]
fn a_healthy_replica_far_away_is_no_finding() {
    assert_eq!(labels(with_replica(80_000)), "");
    assert_eq!(labels(with_replica(350_000)), "slow_link slow_link slow_link");
}

#[test]
fn a_replica_that_votes_or_keeps_kubeadm_from_joining_gets_advice() {
    assert_eq!(checks(|report| report.members[2].has_replica_flag = true), "voting_replica");
    for (is_used_by_kubernetes, limit, expected) in [(true, 1, "max_learners"), (true, 2, ""), (false, 1, "")]
    {
        let mut reports = with_replica(0);
        for report in &mut reports {
            report.max_learners = limit;
            report.quotas = Quotas { is_used_by_kubernetes, ..Quotas::default() };
        }
        assert_eq!(labels(reports), expected);
    }
}

#[test]
fn the_lag_of_a_replica_is_reported_only_beside_a_leader() {
    let mut reports = with_replica(0);
    for report in &mut reports {
        report.members[1].lag_entries = Some(0);
    }
    let has_lag = |reports: &[Report]| {
        serde_json::to_string(&super::finding::Diagnosis::new(reports, Vec::new()))
            .unwrap()
            .contains("lag_entries")
    };
    assert!(has_lag(&reports));
    assert!(!has_lag(&reports[1..2]));
}

#[test]
fn a_slow_link_of_the_leader_gets_the_advice_to_move_the_leadership() {
    let remedy = |from: usize, to: usize| {
        let mut reports = cluster("abc");
        reports[from].members[to].round_trip_us = Some(200_000);
        findings(reports).remove(0).remedy
    };
    assert!(remedy(0, 1).contains("`kelson move-leader c`"));
    assert!(remedy(0, 2).contains("`kelson move-leader b`"));
    assert!(!remedy(1, 2).contains("move-leader"));
}

/// Returns the reports of `ids` in which the test dials fail that `dials` lists as pairs of letters. A
/// member's URL is its id.
fn with_failed_dials(ids: &str, dials: &str, error: &str) -> Vec<Report> {
    let mut reports = cluster(ids);
    for report in &mut reports {
        report.advertised_peer_urls = vec![report.member_id.clone()];
        for member in &mut report.members {
            member.peer_urls = vec![member.id.clone()];
        }
        let targets = dials.split_whitespace().filter_map(|dial| dial.strip_prefix(&report.member_id));
        let failed = targets.map(|to| FailedDial {
            member_id: to.to_owned(),
            url: to.to_owned(),
            error: error.to_owned(),
        });
        report.failed_dials = Some(failed.collect());
    }
    reports
}

#[test]
fn failed_test_dials_are_put_on_the_member_that_has_the_fault() {
    for (dials, expected) in [
        ("", ""),
        ("ac bc", "new_connections!c"),
        ("ca cb", "new_connections!c"),
        ("bc", "new_connections!c"),
        ("ca cb ac bc", "new_connections!c"),
        ("ab cb ac bc", "new_connections!b new_connections!c"),
    ] {
        assert_eq!(labels(with_failed_dials("abc", dials, "timed out")), expected, "{dials}");
    }
    let mut cut_off = with_failed_dials("abc", "ac bc", "timed out");
    fail(&mut cut_off, "*c c*", "");
    assert_eq!(labels(cut_off), "unreachable!c");
}

#[test]
fn a_listed_url_is_blamed_only_if_it_fails_and_is_a_fault_only_if_no_other_works() {
    let moved = |ids, dials| {
        let mut reports = with_failed_dials(ids, dials, "Connection refused");
        reports[0].advertised_peer_urls = vec!["http://new:2380".to_owned()];
        reports
    };
    assert_eq!(labels(moved("abc", "")), "");
    assert_eq!(labels(moved("abc", "ba ca")), "peer_url!a");
    assert_eq!(labels(moved("a", "aa")), "peer_url voters");
    let mut with_two = moved("abc", "ba ca");
    for report in &mut with_two {
        report.members[0].peer_urls.push("http://new:2380".to_owned());
    }
    assert_eq!(labels(with_two), "peer_url");
}

#[test]
fn a_clients_certificate_is_named_once_until_any_member_has_seen_its_successor() {
    const DAY_MS: u64 = 86_400_000;
    let entry = |name: &str, days: u64, open_connections, connection_age_ms| ClientCertificate {
        common_name: name.to_owned(),
        address: Some("10.0.0.7".to_owned()),
        expiry_ms: NOW_MS + days * DAY_MS,
        open_connections,
        connection_age_ms,
        ..ClientCertificate::default()
    };
    let texts = |tables: [Vec<ClientCertificate>; 3]| {
        let mut reports = cluster("abc");
        for (report, entries) in reports.iter_mut().zip(tables) {
            report.client_certificates = ClientCertificates { entries, is_complete: true };
        }
        let found = findings(reports);
        assert!(found.iter().all(|finding| finding.severity != Fault));
        found.into_iter().map(|finding| finding.text).collect::<Vec<_>>()
    };
    let (open, closed, renewed) =
        (entry("app", 12, 1, 50), entry("app", 12, 0, 50), entry("app", 300, 1, 10));
    assert_eq!(
        texts([vec![open.clone()], vec![renewed.clone()], vec![open]]),
        ["The certificate of client \"app\" at 10.0.0.7 expires in 12 days (connected to a and c)."]
    );
    assert_eq!(texts([vec![closed], vec![renewed.clone()], vec![]]), [""; 0]);
    let later_job = entry("app", 12, 0, 5);
    assert_eq!(texts([vec![later_job], vec![renewed], vec![]]).len(), 1);

    let many = (0..200).map(|number| entry(&format!("job {number}"), 1, 0, 0));
    let texts = texts([many.collect(), vec![], vec![]]);
    assert!(texts.len() == 11 && texts[10].ends_with(": 190."), "{texts:?}");
}
