//! Tests of loading a whole configuration from flags, the environment and a file.

use super::*;

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

fn pairs(environment: &[(&str, &str)]) -> Vec<(String, String)> {
    environment.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn read(line: &str, environment: &[(&str, &str)]) -> Result<(Config, Vec<Note>), Ending> {
    Config::load(&words(line), &pairs(environment), || Some(IpAddr::from([10, 0, 0, 7])))
}

fn loaded(line: &str) -> (Config, Vec<Note>) {
    read(line, &[]).expect(line)
}

fn refused(line: &str) -> String {
    match read(line, &[]) {
        Err(Ending::Invalid(message)) => message,
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn the_response_budget_has_a_default_and_a_minimum() {
    assert_eq!(loaded("").0.response_memory_bytes, 1 << 30);
    let smallest = loaded("--response-memory-bytes=16777216");
    assert_eq!(smallest.0.response_memory_bytes, 16 << 20);
    assert!(refused("--response-memory-bytes=16777215").contains("must be at least 16777216"));
}

#[test]
fn a_request_limit_of_zero_is_refused() {
    assert!(refused("--max-request-bytes=0").contains("would refuse every write"));
    assert_eq!(loaded("--max-request-bytes=1").0.limits.max_request_bytes, 1);
}

#[test]
fn the_number_of_workers_is_automatic_or_bounded() {
    let workers = |flag| loaded(flag).0.worker_threads;
    assert_eq!(workers(""), crate::base::workers::default_count());
    assert_eq!(["--worker-threads=0", "--worker-threads=256"].map(workers), [0, 256]);
    for wrong in ["257", "-1", "many", ""] {
        assert!(refused(&format!("--worker-threads={wrong}")).contains("auto or a number from 0 to 256"));
    }
}

#[test]
fn defaults_are_etcds() {
    let (config, notes) = loaded("");
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(config.wal_dir, None);
    assert_eq!(config.cluster.initial_cluster, "default=http://localhost:2380");
    assert_eq!(config.cluster.token, "etcd-cluster");
    assert!(!config.cluster.joins_existing);
    assert_eq!(config.cluster.heartbeat, Duration::from_millis(100));
    assert_eq!(config.cluster.election_timeout, Duration::from_secs(1));
    assert!(config.cluster.pre_vote);
    assert_eq!(config.cluster.quota_backend_bytes, Some(2 << 30));
    assert_eq!(config.limits.max_txn_ops, 128);
    assert_eq!(config.limits.max_request_bytes, 1_572_864);
    assert_eq!(config.limits.max_concurrent_streams, u32::MAX);
    assert_eq!(config.keepalive.interval, Some(Duration::from_secs(7200)));
    assert_eq!(config.keepalive.timeout, Some(Duration::from_secs(20)));
    assert_eq!((config.snapshot_count, config.snapshot_catchup_entries), (10_000, 5_000));
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(600));
    assert_eq!(config.log, LogSettings::default());
    assert_eq!(urls::join(&config.listen.client), "http://localhost:2379");
    assert!(notes.contains(&Note::NameIsDefault));
}

#[test]
fn a_name_alone_names_the_initial_cluster() {
    let config = loaded("--name x --initial-advertise-peer-urls http://10.0.0.1:2380").0;
    assert_eq!(config.cluster.initial_cluster, "x=http://10.0.0.1:2380");
    assert_eq!(config.data_dir, PathBuf::from("x.etcd"));
}

#[test]
fn spellings_and_aliases_of_older_releases_are_understood() {
    let (config, notes) = loaded(
        "--name m0 --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s \
         -snapshot-count 0x10 --quota-backend-bytes=-1 --pre-vote=F --grpc-keepalive-interval 0",
    );
    assert!(config.feature_gates.enabled("InitialCorruptCheck"));
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(5));
    assert_eq!(config.snapshot_count, 16);
    assert_eq!(config.cluster.quota_backend_bytes, None);
    assert!(!config.cluster.pre_vote);
    assert_eq!(config.keepalive.interval, None);
    let renamed = notes.iter().filter(|note| matches!(note, Note::Renamed { .. })).count();
    assert_eq!(renamed, 2);
}

#[test]
fn the_last_of_a_repeated_flag_counts() {
    assert_eq!(loaded("--name a --name b").0.name, "b");
}

#[test]
fn kubeadms_flags_without_tls_are_accepted() {
    let config = loaded(
        "--name=n1 --feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s \
         --listen-client-urls=http://127.0.0.1:2379,http://10.0.0.1:2379 --advertise-client-urls=http://10.0.0.1:2379 \
         --listen-peer-urls=http://10.0.0.1:2380 --initial-advertise-peer-urls=http://10.0.0.1:2380 \
         --data-dir=/var/lib/etcd --snapshot-count=10000 --listen-metrics-urls=http://127.0.0.1:2381 \
         --initial-cluster=n1=http://10.0.0.1:2380",
    )
    .0;
    assert_eq!(urls::join(&config.listen.metrics), "http://127.0.0.1:2381");
    assert_eq!(config.listen.client.len(), 2);
}

#[test]
fn syntax_errors_name_the_flag() {
    for (line, message) in [
        ("--bogus", "flag provided but not defined: -bogus"),
        ("--experimental-bogus=1", "flag provided but not defined: -experimental-bogus"),
        ("--datadir x", "flag provided but not defined: -datadir (did you mean --data-dir?)"),
        (
            "--snapshot-count=abc",
            "invalid value \"abc\" for flag -snapshot-count: parse error; expected a whole number that is not negative, such as 10",
        ),
        (
            "--heartbeat-interval=1us",
            "invalid value \"1us\" for flag -heartbeat-interval: parse error; expected a whole number of ms, such as 300, or a duration such as 2s",
        ),
        (
            "--heartbeat-interval=-1",
            "invalid value \"-1\" for flag -heartbeat-interval: parse error; expected a whole number of ms, such as 300, or a duration such as 2s",
        ),
        (
            "--pre-vote=maybe",
            "invalid boolean value \"maybe\" for -pre-vote: parse error; expected true or false",
        ),
        (
            "--listen-client-urls=foo",
            "invalid value \"foo\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: foo; expected a URL such as http://127.0.0.1:2379",
        ),
        (
            "--initial-cluster-state=old",
            "invalid value \"old\" for flag -initial-cluster-state: invalid value; expected one of new, existing",
        ),
        (
            "--feature-gates=Bogus=true",
            "invalid value \"Bogus=true\" for flag -feature-gates: unrecognized feature gate: Bogus; expected gates such as LeaseCheckpoint=true",
        ),
    ] {
        assert_eq!(read(line, &[]).expect_err(line), Ending::Syntax(message.to_owned()));
    }
    assert_eq!(read("--help", &[]).expect_err("help"), Ending::Help);
    assert_eq!(read("--name x --version", &[]).expect_err("version"), Ending::Version);
}

#[test]
fn contradictions_are_refused_in_etcds_words() {
    for (line, message) in [
        ("stray", "\"stray\" is not a valid flag"),
        ("--pre-vote false", "\"false\" is not a valid flag"),
        (
            "--listen-client-urls http://127.0.0.1:1",
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        ("--listen-peer-urls http://example.com:1", "expected IP in URL for binding (http://example.com:1)"),
        ("--heartbeat-interval 0", "--heartbeat-interval must be >0 (set to 0ms)"),
        ("--election-timeout 0", "--election-timeout must be >0 (set to 0ms)"),
        (
            "--heartbeat-interval 300",
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
        ),
        (
            "--election-timeout 60000",
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        ("--auto-compaction-mode x", "unknown auto-compaction-mode \"x\""),
        ("--logger x", "unknown logger option \"x\""),
        (
            "--listen-client-urls http://127.0.0.1:1 --advertise-client-urls http://127.0.0.1:1 \
             --listen-client-http-urls http://127.0.0.1:1",
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url http://127.0.0.1:1",
        ),
        (
            "--advertise-client-urls http://:2379",
            "--advertise-client-urls \"http://:2379\" must be in the format \"host:port\", \
             \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host (http://:2379))",
        ),
    ] {
        assert_eq!(refused(line), message);
    }
}

#[test]
fn what_is_not_served_ends_the_start_and_is_named() {
    let message = refused("--discovery=https://example.com/t --cors=*");
    assert!(message.contains("not safe to ignore: --discovery;"), "{message}");
    assert!(refused("gateway start").contains("not served"));
}

#[test]
fn discovery_tracing_and_self_add_refuse_what_cannot_work() {
    const PEER_TLS: &str = "--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a";
    for (line, words) in [
        ("--discovery-token=t", "both --discovery-token and"),
        ("--discovery-endpoints=a:1", "both --discovery-token and"),
        ("--discovery-token=t --discovery-endpoints=a:1,", "must not contain empty endpoints"),
        ("--discovery-srv=a --initial-cluster=a=http://a:1", "multiple discovery or bootstrap flags"),
        ("--enable-distributed-tracing --distributed-tracing-sampling-rate=-1", "must be positive"),
        (
            "--enable-distributed-tracing --distributed-tracing-sampling-rate=1000001",
            "must be less than 1000000",
        ),
        ("--enable-distributed-tracing --distributed-tracing-address=https://a:1", "must be host:port"),
        ("--self-add", "needs --self-heal"),
        ("--self-add-instance=a", "needs --self-add"),
        ("--self-add-rejoin-delay=1m", "needs --self-add-instance"),
        ("--self-add-seeds=https://a:1", "needs --self-add"),
        ("--self-add --self-add-seeds=a", "invalid --self-add-seeds"),
        (&format!("--self-add --self-heal {PEER_TLS}"), "TLS on all --listen-peer-urls"),
        (
            "--self-add --self-heal --peer-auto-tls --listen-peer-urls=https://127.0.0.1:1",
            "needs --peer-trusted-ca-file",
        ),
    ] {
        let message = refused(line);
        assert!(message.contains(words), "{line}: {message}");
    }
}

#[test]
fn with_self_heal_a_member_that_is_not_listed_only_joins() {
    let cluster =
        |name| loaded(&format!("--self-heal --name={name} --initial-cluster=a=http://a:1")).0.cluster;
    assert!(!cluster("a").joins_existing && cluster("b").joins_existing);
    assert_eq!(cluster("b").initial_cluster, "a=http://a:1,b=http://localhost:2380");
}

#[test]
fn membership_flags_have_etcds_defaults_and_take_effect() {
    let settings = |flags: &str| {
        let (config, notes) = loaded(&format!("--name m --data-dir d{flags}"));
        assert_eq!(notes, []);
        let set = config.membership;
        (set.strict_reconfig_check, set.max_learners, set.force_new_cluster, set.self_heal)
    };
    assert_eq!(settings(""), (true, 1, false, false));
    assert_eq!(
        settings(" --strict-reconfig-check=false --max-learners=3 --force-new-cluster"),
        (false, 3, true, false)
    );
    assert_eq!(settings(" --max-learners=-1 --self-heal"), (true, 0, false, true));
}

#[test]
fn retention_is_hours_a_duration_or_revisions() {
    let hour = Duration::from_secs(3600);
    for (line, settings) in [
        ("", None),
        ("--auto-compaction-retention 0", None),
        ("--auto-compaction-retention 0s", None),
        ("--auto-compaction-retention=", None),
        ("--auto-compaction-retention 2", Some(AutoCompaction::Periodic(2 * hour))),
        ("--auto-compaction-retention 30m", Some(AutoCompaction::Periodic(hour / 2))),
        (
            "--auto-compaction-mode revision --auto-compaction-retention 1000",
            Some(AutoCompaction::Revisions(1000)),
        ),
    ] {
        assert_eq!(loaded(line).0.cluster.auto_compaction, settings, "{line}");
    }
    for (line, message) in [
        ("--auto-compaction-retention x", "error parsing CompactionRetention: "),
        ("--auto-compaction-mode weekly", "unknown auto-compaction-mode \"weekly\""),
    ] {
        assert!(refused(line).starts_with(message), "{line}: {}", refused(line));
    }
}

#[test]
fn tls_settings_that_cannot_be_meant_are_refused_in_etcds_words() {
    let https = "--listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://127.0.0.1:1";
    for (line, message) in [
        (
            https.to_owned(),
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            "--listen-metrics-urls https://127.0.0.1:1".to_owned(),
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url https://127.0.0.1:1",
        ),
        (
            format!("{https} --cert-file a.pem"),
            "KeyFile and CertFile must both be present[key: , cert: a.pem]",
        ),
        (
            "--tls-min-version TLS1.3 --tls-max-version TLS1.2".to_owned(),
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            "--tls-min-version TLS1.3 --cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".to_owned(),
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (
            "--tls-max-version TLS1.2 --cipher-suites TLS_RSA_WITH_RC4_128_SHA".to_owned(),
            "none of the cipher suites TLS_RSA_WITH_RC4_128_SHA is supported by this server for TLS1.2",
        ),
    ] {
        assert_eq!(refused(&line), message, "{line}");
    }
}

#[test]
fn tls_settings_that_change_nothing_are_noted() {
    let suites = "TLS_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    let notes = loaded(&format!(
        "--name m --data-dir d --cert-file a --key-file b --auto-tls --cipher-suites {suites}"
    ))
    .1;
    assert_eq!(
        notes,
        [
            Note::AutoTlsIgnored { kind: "client" },
            Note::SuitesLeftOut { suites: vec!["TLS_RSA_WITH_AES_128_GCM_SHA256".to_owned()] },
            Note::CertificateUnused { kind: "client", url: "http://localhost:2379".to_owned() },
        ]
    );
}

#[test]
fn defaults_may_be_spelt_out() {
    let notes = loaded(
        "--name m --data-dir d --cert-file= --client-cert-auth=false --auto-compaction-retention=0 --cors=* \
         --auto-compaction-mode=periodic --tls-min-version=TLS1.2 --force-new-cluster=false --bcrypt-cost=10",
    )
    .1;
    assert_eq!(notes, []);
    assert_eq!(loaded("--name m --data-dir d --auto-compaction-retention=0s").1, []);
}

#[test]
fn an_origin_that_no_browser_sends_is_named_in_the_log() {
    let notes = |origins: &str| loaded(&format!("--name m --data-dir d --cors={origins}")).1;
    assert_eq!(notes("https://a.example,http://[::1]:3000/,null,app://ui"), []);
    for origin in ["ui.example", "localhost:3000", "https://*.example", "https://ui.example/app"] {
        let notes = notes(&format!("https://a.example,{origin}"));
        assert!(
            matches!(&notes[..], [Note::WithoutEffect { setting, .. }] if *setting == format!("--cors={origin}")),
            "{notes:?}"
        );
    }
}

#[test]
fn settings_without_effect_are_named_in_the_log() {
    let notes = loaded("--name m --data-dir d --max-snapshots 7 --backend-bbolt-freelist-type array --v").1;
    let settings: Vec<String> = notes
        .iter()
        .map(|note| match note {
            Note::WithoutEffect { setting, .. } => setting.clone(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(settings, ["--max-snapshots", "--backend-bbolt-freelist-type", "--v"]);
}

#[test]
fn moving_all_watches_is_logged_as_without_effect_if_failover_is_off() {
    let line = "--name m --data-dir d --client-failover-all-watches";
    let notes_of = |line: &str| Config::load(&words(line), &[], || None).unwrap().1;
    assert_eq!(notes_of(line), []);
    let notes = notes_of(&format!("{line} --client-failover=false"));
    assert_eq!(without_effect(&notes), ["--client-failover-all-watches"]);
    assert_eq!(notes_of("--name m --data-dir d --client-failover=false"), []);
}

#[test]
fn all_watches_move_unless_either_failover_flag_is_false() {
    for (flags, moves) in [
        ("", true),
        ("--client-failover-all-watches", true),
        ("--client-failover-all-watches=false", false),
        ("--client-failover=false", false),
        ("--client-failover=false --client-failover-all-watches", false),
    ] {
        let line = format!("--name m --data-dir d {flags}");
        let (settings, _) = Config::load(&words(line.trim()), &[], || None).unwrap();
        assert_eq!(settings.fails_over_all_watches, moves, "{flags}");
    }
}

#[test]
fn variables_are_settings_unless_empty_or_unknown() {
    let environment = [
        ("ETCD_NAME", "e"),
        ("ETCD_DATA_DIR", ""),
        ("ETCD_ON_K8S", "yes"),
        ("ETCD_VERSION", "3.5.9"),
        ("ETCD_UNSUPPORTED_ARCH", "arm"),
        ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "true"),
        ("PATH", "/bin"),
    ];
    let (config, notes) = read("--data-dir d", &environment).expect("valid");
    assert_eq!(config.name, "e");
    assert_eq!(config.data_dir, PathBuf::from("d"));
    assert!(config.feature_gates.enabled("InitialCorruptCheck"));
    let unknown: Vec<&Note> =
        notes.iter().filter(|note| matches!(note, Note::VariableUnknown { .. })).collect();
    assert_eq!(
        unknown,
        [
            &Note::VariableUnknown { name: "ETCD_ON_K8S".into() },
            &Note::VariableUnknown { name: "ETCD_VERSION".into() }
        ]
    );
}

#[test]
fn a_variable_beside_its_flag_is_fatal_even_when_equal() {
    let shadowed = Ending::Shadowed { variable: "ETCD_NAME".into() };
    assert_eq!(read("--name e", &[("ETCD_NAME", "e")]).expect_err("both"), shadowed);
}

#[test]
fn a_bad_variable_is_refused_with_its_name() {
    assert_eq!(
        read("", &[("ETCD_SNAPSHOT_COUNT", "abc")]).expect_err("bad"),
        Ending::Invalid("invalid value \"abc\" for ETCD_SNAPSHOT_COUNT: parse error; expected a whole number that is not negative, such as 10".into())
    );
}

#[test]
fn localhost_is_not_advertised_from_an_unspecified_address() {
    let (config, notes) = loaded("--name m --listen-peer-urls http://0.0.0.0:2380");
    assert_eq!(urls::join(&config.cluster.advertise_peer_urls), "http://10.0.0.7:2380");
    assert_eq!(config.cluster.initial_cluster, "m=http://10.0.0.7:2380");
    assert!(notes.contains(&Note::HostDetected { host: "10.0.0.7".into() }));
    let config = loaded("--listen-peer-urls http://127.0.0.1:2380").0;
    assert_eq!(urls::join(&config.cluster.advertise_peer_urls), "http://localhost:2380");
}

#[test]
fn lease_checkpoints_are_on_unless_turned_off() {
    let interval = |line: &str| {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let (settings, _) = Config::load(&arguments, &[], || None).expect(line);
        settings.lease_checkpoint_interval
    };
    assert_eq!(interval(""), Some(Duration::from_secs(300)));
    assert_eq!(interval("--lease-checkpoint-interval=2s"), Some(Duration::from_secs(2)));
    assert_eq!(interval("--feature-gates=LeaseCheckpoint=false"), None);
    assert_eq!(interval("--experimental-enable-lease-checkpoint=false"), None);
    assert!(refused("--lease-checkpoint-interval=0").contains("at least 1s"));
}

#[test]
fn space_is_reclaimed_unless_turned_off() {
    assert!(loaded("").0.reclaim_space);
    let off = loaded("--reclaim-space=false --feature-gates=AllBeta=true");
    assert!(!off.0.reclaim_space);
    let off = read("", &[("ETCD_RECLAIM_SPACE", "false")]).expect("valid");
    assert!(!off.0.reclaim_space);
    let (_directory, line) = file("reclaim-space: false\n");
    assert!(!loaded(&line).0.reclaim_space);
}

#[test]
fn log_settings_are_read() {
    let config = loaded("--log-outputs=stderr,/tmp/x.log,stderr --log-level=panic --log-format=console").0;
    assert_eq!(
        config.log,
        LogSettings {
            level: LogLevel::Fatal,
            format: LogFormat::Console,
            outputs: vec![LogOutput::Stderr, LogOutput::File("/tmp/x.log".into())],
        }
    );
    for line in ["--log-outputs default,stderr", "--log-level loud", "--log-format xml"] {
        refused(line);
    }
}

/// A directory with the file, and the arguments that name it.
fn file(text: &str) -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kelson.yaml");
    std::fs::write(&path, text).unwrap();
    (directory, format!("--config-file {}", path.display()))
}

#[test]
fn flags_go_before_variables_and_variables_before_the_file() {
    let (_directory, line) = file(
        "name: of-the-file\nmax-txn-ops: 7\nheartbeat-interval: 50\nexperimental-warning-apply-duration: 5000000\n\
         colour: 'off'\npeer-transport-security:\n  peer: none\n",
    );
    let line = format!("{line} --heartbeat-interval 20");
    let (config, notes) = read(&line, &[("ETCD_MAX_TXN_OPS", "8")]).unwrap();
    assert_eq!(config.name, "of-the-file");
    assert_eq!(config.limits.max_txn_ops, 8);
    assert_eq!(config.cluster.heartbeat, Duration::from_millis(20));
    assert_eq!(config.warning_apply_duration, Duration::from_millis(5));
    let named = |key: &str| Note::FileKeyUnknown { key: key.to_owned() };
    assert!(notes.contains(&named("colour")) && notes.contains(&named("peer-transport-security.peer")));
    let used = notes.iter().filter_map(|note| match note {
        Note::FileSettingUsed { key, .. } => Some(key.as_str()),
        _ => None,
    });
    assert_eq!(used.collect::<Vec<_>>(), ["name", "experimental-warning-apply-duration"]);
}

#[test]
fn a_key_that_would_restrict_access_is_refused_in_the_wrong_section() {
    for (text, key, flags) in [
        (
            "client-transport-security: {client-crl-file: f}",
            "client-transport-security.client-crl-file",
            "client-crl-file",
        ),
        (
            "client-transport-security: {peer-crl-file: f}",
            "client-transport-security.peer-crl-file",
            "peer-crl-file",
        ),
        ("peer-transport-security: {CRLFile: f}", "peer-transport-security.CRLFile", "peer-crl-file"),
        (
            "socket-options: {auth-root-password-file: f}",
            "socket-options.auth-root-password-file",
            "auth-root-password-file",
        ),
        ("allowed-cn: [a]", "allowed-cn", "client-cert-allowed-cn or peer-cert-allowed-cn"),
        ("peer-security: {client-cert-auth: yes}", "peer-security.client-cert-auth", "peer-client-cert-auth"),
        (
            "client-cert-auth: false\nclient: {client-cert-auth: true}",
            "client.client-cert-auth",
            "client-cert-auth",
        ),
        ("client-transport-security: {ca-file: f}", "client-transport-security.ca-file", "trusted-ca-file"),
        (
            "peer-transport-security: {trusted-ca-file: f}\npeer-transport-security: {auto-tls: true}",
            "peer-transport-security.trusted-ca-file",
            "peer-trusted-ca-file",
        ),
        ("name: a\n---\nclient-crl-file: f", "client-crl-file", "client-crl-file"),
    ] {
        let (_directory, line) = file(text);
        let message = refused(&line);
        assert!(message.contains(&format!(": {key} has no effect")), "{message}");
        assert!(message.contains(&format!("as {flags} at the top")), "{message}");
    }
}

#[test]
fn a_misplaced_key_whose_loss_admits_nobody_is_only_logged() {
    for text in [
        "client-transport-security: {quota-backend-bytes: 1}",
        "client-transport-security: {client-crl-file: ''}",
        "peer-transport-security: {peer-client-cert-auth: no}",
        "client-transport-security: {host-whitelist: a}\nhost-whitelist: a",
        "shared: &shared {trusted-ca-file: f}\nclient-transport-security: *shared",
        "peer-transport-security: {peer-client-cert-auth: true, trusted-ca-file: f}",
        "other-program: {key-file: f, auth: true}",
    ] {
        let (_directory, line) = file(text);
        let (_, notes) = loaded(&line);
        let is_logged = notes.iter().any(|note| matches!(note, Note::FileKeyUnknown { .. }));
        assert!(is_logged, "{text}");
    }
}

#[test]
fn the_file_can_be_named_by_a_variable() {
    let (_directory, line) = file("name: one\n");
    let path = line.rsplit_once(' ').unwrap().1;
    let loaded = read("", &[("ETCD_CONFIG_FILE", path)]).unwrap();
    assert_eq!(loaded.0.name, "one");
}

/// What etcd ships as an example, some of whose keys it has dropped itself.
#[test]
fn a_file_that_spells_out_what_is_usual_starts_a_member() {
    let (_directory, line) = file(
        "name: 'default'\ndata-dir:\nwal-dir:\nsnapshot-count: 10000\nheartbeat-interval: 100\n\
         election-timeout: 1000\nquota-backend-bytes: 0\nlisten-peer-urls: http://localhost:2380\n\
         listen-client-urls: http://localhost:2379\nmax-snapshots: 5\nmax-wals: 5\ncors:\n\
         initial-advertise-peer-urls: http://localhost:2380\nadvertise-client-urls: http://localhost:2379\n\
         discovery:\ndiscovery-fallback: 'proxy'\ndiscovery-srv:\ninitial-cluster:\ninitial-cluster-token: 'etcd-cluster'\n\
         initial-cluster-state: 'new'\nproxy: 'off'\nproxy-dial-timeout: 1000\nclient-transport-security:\n\
         \x20 cert-file:\n  client-cert-auth: false\n  auto-tls: false\nself-signed-cert-validity: 1\nlog-level: debug\n\
         logger: zap\nlog-outputs: [stderr]\nforce-new-cluster: false\nauto-compaction-mode: periodic\n\
         auto-compaction-retention: \"1\"\n",
    );
    let (config, _) = loaded(&line);
    assert_eq!(config.log.level, LogLevel::Debug);
    assert_eq!(config.cluster.auto_compaction, Some(AutoCompaction::Periodic(Duration::from_secs(3600))));
}

#[test]
fn a_file_that_cannot_be_used_ends_the_start_and_is_named() {
    assert!(refused("--config-file /nowhere/k.yaml").contains("/nowhere/k.yaml: No such file"));
    for (text, cause) in [
        ("max-txn-ops: many\n", "invalid value \"many\" for max-txn-ops"),
        ("name: [\n", "kelson.yaml: "),
        ("discovery: https://example.com/t\n", "not served"),
        ("discovery-config:\n  client:\n    endpoints: [a]\n", "--discovery-endpoints"),
        ("pre-vote: 'no'\n", "invalid value \"no\" for pre-vote"),
        (&"#".repeat((1 << 20) + 1), "larger than"),
    ] {
        let (_directory, line) = file(text);
        let message = refused(&line);
        assert!(message.contains(cause), "{message}");
    }
}

/// The settings that `notes` report as having no effect.
fn without_effect(notes: &[Note]) -> Vec<&str> {
    let settings = notes.iter().filter_map(|note| match note {
        Note::WithoutEffect { setting, .. } => Some(setting.as_str()),
        _ => None,
    });
    settings.collect()
}

#[test]
fn every_value_of_the_file_that_is_not_used_is_logged() {
    let (_directory, line) = file(
        "data-dir: of-the-file\nname: a\nname: b\nmax-learners: 2\nexperimental-max-learners: 3\n\
         experimental-set-member-localaddr: true\npeer-transport-security:\n  auto-tls: true\n---\nname: c\n",
    );
    let line = format!("{line} --peer-auto-tls=false --experimental-set-member-localaddr=false");
    let (config, notes) = read(&line, &[("ETCD_DATA_DIR", "of-the-unit")]).unwrap();
    assert_eq!(config.data_dir, PathBuf::from("of-the-unit"));
    assert_eq!((config.name.as_str(), config.membership.max_learners), ("b", 3));
    assert!(!config.feature_gates.enabled("SetMemberLocalAddr"));
    let expected = [
        "everything after the first YAML document",
        "name: a",
        "data-dir: of-the-file",
        "max-learners: 2",
        "experimental-set-member-localaddr: true",
        "peer-transport-security.auto-tls: true",
    ];
    assert_eq!(without_effect(&notes), expected.map(|text| format!("{text} (configuration file)")));
}

#[test]
fn forms_of_a_file_that_etcd_takes_are_accepted() {
    for text in [
        "pre-vote: yes",
        "enable-pprof: off",
        "cors: \"\"",
        "host-whitelist: \"\"",
        "auth-token: \"\"",
        "log-format: \"\"",
        "metrics: \"\"",
        "initial-cluster-state: \"\"",
        "log-outputs: []",
        "log-level:\tINFO",
        "---",
        "x-notes:\n  owner: me",
        "version: {major: 3}",
        "listen-client-urls: http://127.0.0.1:1",
        "client-transport-security: &t\n  auto-tls: false\npeer-transport-security:\n  <<: *t",
    ] {
        let (_directory, line) = file(&format!("name: a\n{text}\n"));
        let (config, notes) = read(&line, &[]).expect(text);
        assert_eq!((config.name.as_str(), &config.log), ("a", &LogSettings::default()), "{text}");
        assert_eq!(urls::join(&config.advertise_client_urls), "http://localhost:2379");
        assert_eq!(without_effect(&notes), [""; 0], "{text}");
    }
}

#[test]
fn nested_keys_take_effect() {
    let (_directory, line) = file(
        "socket-options:\n  reuse-address: true\n  reuse-port: true\n\
         client-transport-security:\n  allowed-cn: ['Acme, Inc.', admin]\n  skip-client-san-verification: true\n\
         PeerTLSInfo:\n  CRLFile: peers.crl\n",
    );
    let config = loaded(&line).0;
    assert!(config.listen.reuse_port);
    assert_eq!(config.security.client.allowed_cns, ["Acme, Inc.", "admin"]);
    assert!(config.security.client.skip_client_san_verification);
    assert_eq!(config.security.peer.revoked_file, Some("peers.crl".into()));
}

#[test]
fn harmless_settings_are_logged_instead_of_refused() {
    for (flag, setting) in [
        ("--experimental-corrupt-check-time=240m", "--corrupt-check-time"),
        ("--discovery-fallback=proxy", "--discovery-fallback"),
        ("--discovery-dial-timeout=9s", "--discovery-dial-timeout"),
        ("--v2-deprecation=write-only-skip-check", "--v2-deprecation"),
        ("--metrics=detailed", "--metrics=detailed"),
        ("--log-outputs=systemd/journal", "--log-outputs=systemd/journal"),
        ("--peer-client-cert-auth", "--peer-client-cert-auth"),
    ] {
        assert_eq!(without_effect(&loaded(flag).1), [setting]);
    }
}

#[test]
fn certificates_are_not_demanded_on_plaintext_listeners_that_other_hosts_can_reach() {
    for (side, prefix) in [("client", ""), ("peer", "peer-")] {
        let flag = format!("--{prefix}client-cert-auth");
        let line = |urls: &str| {
            format!(
                "--advertise-client-urls=http://a:1 --listen-{side}-urls={urls} --{prefix}cert-file=c --{prefix}key-file=k \
                 --{prefix}trusted-ca-file=ca"
            )
        };
        for urls in
            ["http://10.0.0.1:1", "http://0.0.0.0:1", "http://[::]:1", "http://127.0.0.1:1,http://10.0.0.1:1"]
        {
            let refusal = refused(&format!("{} {flag}", line(urls)));
            assert!(refusal.starts_with(&format!("{flag} has no effect without TLS")), "{refusal}");
            loaded(&line(urls));
        }
        for urls in [
            "http://10.0.0.1:1,https://10.0.0.1:2",
            "http://127.0.0.2:1,http://localhost:1,http://[::1]:1,http://[::ffff:127.0.0.1]:2",
            "unix://socket:1",
        ] {
            loaded(&format!("{} {flag}", line(urls)));
        }
    }
    let line = "--client-cert-auth --auto-tls --advertise-client-urls=http://a:1";
    for open in [
        "--listen-client-http-urls=http://10.0.0.1:1",
        "--listen-client-urls=http://10.0.0.1:1 --listen-metrics-urls=https://10.0.0.1:2",
    ] {
        assert!(refused(&format!("{line} {open}")).contains("http://10.0.0.1:1"), "{open}");
    }
    loaded(&format!("{line} --listen-metrics-urls=http://10.0.0.1:1 --listen-peer-urls=http://10.0.0.1:2"));
}

#[test]
fn zero_stands_for_the_default_where_it_does_in_etcd() {
    let flags = "--max-concurrent-streams=0 --warning-unary-request-duration=0 --self-signed-cert-validity=0";
    let config = loaded(flags).0;
    assert_eq!(config.limits.max_concurrent_streams, u32::MAX);
    assert_eq!(config.warning_unary_request_duration, Duration::from_millis(300));
    assert_eq!(config.security.self_signed_years, 1);
}

#[test]
fn credentials_of_discovery_are_not_logged() {
    let (_directory, line) = file(
        "discovery-config: {client: {auth: {password: top-secret, password: top-secret, username: top-secret}}}",
    );
    let notes = read(&line, &[("ETCD_DISCOVERY_USER", "root:top-secret")]).unwrap().1;
    let notes = format!("{notes:?}");
    assert!(notes.contains("<redacted>") && !notes.contains("top-secret"), "{notes}");
    assert_eq!(
        flags::redacted(&words("--discovery-user a=b -discovery-password=c=d --name=e=f --data-dir g")),
        words("--discovery-user <redacted> -discovery-password=<redacted> --name=e=f --data-dir g")
    );
}

#[test]
fn log_rotation_needs_one_file_and_sound_settings() {
    assert_eq!(loaded("--log-outputs=a --log-rotation-config-json=x").0.log_rotation, None);
    let rotating = "--enable-log-rotation --log-outputs=stderr,a";
    let default = loaded(rotating).0.log_rotation.unwrap();
    assert_eq!((default.file_bytes_max, default.age_max, default.old_files_max), (100 << 20, None, None));
    let json = r#"{"maxsize":2,"maxAge":1,"maxbackups":3,"localtime":true,"compress":true}"#;
    assert_eq!(
        loaded(&format!("{rotating} --log-rotation-config-json={json}")).0.log_rotation,
        Some(LogRotation {
            file_bytes_max: 2 << 20,
            age_max: Some(Duration::from_secs(86_400)),
            old_files_max: Some(3),
            local_time: true,
            compress: true,
        })
    );
    for (more, message) in [
        ("--log-outputs=stderr", "--log-outputs requires a single file path"),
        ("--log-outputs=a,b", "--log-outputs requires a single file path"),
        ("--log-rotation-config-json={", "improperly formatted log rotation config"),
        (r#"--log-rotation-config-json={"maxsize":"1"}"#, "invalid log rotation config: maxsize"),
    ] {
        assert!(refused(&format!("{rotating} {more}")).starts_with(message), "{more}");
    }
}

#[test]
fn tls13_suites_may_be_listed_and_leave_tls12_to_the_others() {
    let versions = |suites: &str| {
        let config = loaded(&format!("--cipher-suites={suites}")).0;
        tls_policy::Policy::new(&config.security.policy).unwrap().0.versions().len()
    };
    assert_eq!(versions("TLS_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"), 2);
    assert_eq!(versions("TLS_AES_256_GCM_SHA384,TLS_CHACHA20_POLY1305_SHA256"), 1);
    assert_eq!(versions("TLS_RSA_WITH_AES_128_GCM_SHA256"), 1);
}

#[test]
fn a_malformed_prefix_rule_stops_the_start() {
    assert!(refused("--quota-prefix-bytes=/a/=1,/b/=much").contains(r#"invalid rule "/b/=much""#));
    let variable = [("ETCD_QUOTA_PREFIX_BYTES".to_owned(), "/a/*/=1\n/b/=-1\n".to_owned())];
    let (settings, _) = Config::load(&[], &variable, || None).unwrap();
    assert_eq!(settings.quotas.prefix_rules.to_string(), "/a/*/=1,/b/=-1");
}

#[test]
fn a_priority_has_a_range_and_a_witness_excludes_what_contradicts_it() {
    let settings = |line: &str| {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        Config::load(&words, &[], || None).unwrap().0
    };
    assert_eq!(settings("--leader-priority=100").leader_priority.number(), 100);
    for number in ["-1", "101", "256"] {
        assert!(refused(&format!("--leader-priority={number}")).contains("must be from 0 to 100"));
    }
    let witness = settings("--witness --listen-client-urls=http://0.0.0.0:2379 --force-new-cluster=false");
    assert_eq!((witness.leader_priority.number(), witness.advertise_client_urls.len()), (-1, 0));
    for flag in ["--leader-priority=0", "--advertise-client-urls=http://a:1", "--force-new-cluster=true"] {
        let name = flag.split_once('=').unwrap().0;
        assert!(
            refused(&format!("--witness {flag}")).contains(&format!("--witness cannot be used with {name}"))
        );
    }
}

#[test]
fn a_replica_never_bootstraps_and_excludes_the_flags_of_a_voter() {
    for harmless in [
        "--initial-cluster-state=new",
        "--leader-priority=0",
        "--witness=false",
        "--self-heal",
        "--force-new-cluster",
    ] {
        let (settings, _) = Config::load(&["--replica", harmless].map(str::to_owned), &[], || None).unwrap();
        assert!(settings.has_replica_flag && settings.cluster.joins_existing);
    }
    for flag in
        ["--witness=true", "--leader-priority=1", "--self-add=true", "--discovery-endpoints=http://a:1"]
    {
        let (name, refusal) = (flag.split_once('=').unwrap().0, refused(&format!("--replica {flag}")));
        assert!(refusal.contains(&format!("--replica cannot be used with {name}")), "{refusal}");
    }
}
