//! [`STEPS`]: the table of the suites that `cargo xtask long` runs.

use super::scenarios::Scenarios;
use super::suite::Suite;

/// One suite of the long run.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) action: Action,
}

/// What a step runs.
#[derive(Debug)]
pub(super) enum Action {
    /// `cargo test-all` on these targets, with these environment variables and seeds that depend on the
    /// commit.
    Test { targets: &'static [&'static str], settings: &'static [(&'static str, &'static str)] },
    /// The `sim` suite, on seeds that depend on the commit.
    Simulation,
    /// The API and Kubernetes suites and the Go client's harmless clients, against the reference etcd.
    Reference(Scenarios),
    /// The tests of adoptions and shadows, with each older release of etcd.
    OldEtcd,
    /// `cargo xtask upgrade` from the newest release, and the end-to-end tests that need its binary.
    Upgrade(Scenarios),
    /// End-to-end tests on the server of the working tree.
    Scenarios(Scenarios),
    /// End-to-end tests that also need the binary of the newest release.
    BesideRelease(Scenarios),
    /// End-to-end tests on the package and the image, which `cargo xtask dist` builds first.
    Guest(Scenarios),
    /// `cargo xtask mutants`.
    Mutants,
    /// `cargo xtask power-cut` at its default size, with the control.
    PowerCut,
    /// `kelson-bench` with these arguments, on a release build.
    Bench(&'static str),
    /// `kelson-bench waits` on a release build and the reference etcd.
    Waits,
    /// A suite that is a program of its own.
    Suite(Suite),
    /// `cargo xtask etcd-tests`.
    EtcdTests,
    /// `cargo xtask fuzz all`.
    Fuzz,
}

/// Every step, in the order of execution.
pub(super) const STEPS: &[Step] = &[
    Step {
        name: "no-debug",
        help: "everything compiles without debug assertions, as in a release build",
        action: Action::Suite(Suite { command: ".ci/check-release-code", needs_protoc: false }),
    },
    Step {
        name: "macos",
        help: "everything compiles for macOS on arm64, with the oldest supported Rust (needs micromamba)",
        action: Action::Suite(Suite { command: ".ci/check-macos", needs_protoc: false }),
    },
    Step {
        name: "embed",
        help: "the example that embeds a cluster in a Rust test (needs micromamba)",
        action: Action::Suite(Suite {
            command: "cargo test --manifest-path examples/embed/Cargo.toml",
            needs_protoc: true,
        }),
    },
    Step {
        name: "crates",
        help: "each crate builds from its package, as it would after publishing",
        action: Action::Suite(Suite {
            command: "cargo package --locked --workspace --allow-dirty",
            needs_protoc: false,
        }),
    },
    Step {
        name: "counts",
        help: "instructions, allocations and system calls per request, against bench/counts.json (needs valgrind)",
        action: Action::Bench("count"),
    },
    Step {
        name: "waits",
        help: "the time of every RPC and operator's command, compared with etcd (needs Go and haproxy)",
        action: Action::Waits,
    },
    Step {
        name: "production",
        help: "a small secured cluster under Kubernetes' load and maintenance, compared with its archive",
        action: Action::Bench(
            "k8s --minutes 1 --nodes 500 --pods 5000 --pods-per-second 10 --compaction-seconds 20 --values compressible \
             --mutual-tls true --with auth,encryption,archive --backup true --maintenance true",
        ),
    },
    Step {
        name: "large",
        help: "maintenance, large deletions and restarts on a member with 400,000 keys and a cold page cache",
        action: Action::Bench("large --keys 400000 --settle-seconds 3"),
    },
    Step {
        name: "storage",
        help: "crash images, flipped bits, and the store against its model",
        action: Action::Test {
            targets: &["--test", "storage"],
            settings: &[
                ("KELSON_CRASH_IMAGES", "20000"),
                ("KELSON_FLIPS", "5000"),
                ("KELSON_MODEL_RUNS", "20000"),
            ],
        },
    },
    Step {
        name: "cost",
        help: "the memory, work and log that generated requests take, with more seeds",
        action: Action::Test { targets: &["--test", "cost"], settings: &[("KELSON_COST_SEEDS", "50")] },
    },
    Step {
        name: "properties",
        help: "the unit tests, with more cases for each property",
        action: Action::Test { targets: &["--lib"], settings: &[("PROPTEST_CASES", "1500")] },
    },
    Step { name: "sim", help: "seeds of the deterministic simulation", action: Action::Simulation },
    Step {
        name: "cluster",
        help: "three real members under kills, leader transfers and corruption",
        action: Action::Test {
            targets: &["--test", "integration", "cluster::"],
            settings: &[
                ("KELSON_KILL_ROUNDS", "10"),
                ("KELSON_LEADER_KILLS", "10"),
                ("KELSON_MOVE_SECONDS", "30"),
                ("KELSON_MEMBER_FLIPS", "24"),
                ("KELSON_FAIL_POINT_STRIDE", "1"),
                ("KELSON_QUOTA_LONG", "1"),
            ],
        },
    },
    Step {
        name: "procedures",
        help: "the manual's recovery procedures, with more start orders and kills",
        action: Action::Test {
            targets: &["--test", "jepsen", "procedures::"],
            settings: &[("KELSON_PROCEDURE_SEEDS", "5")],
        },
    },
    Step {
        name: "upgrade",
        help: "upgrades from the newest release: rolling, with kelson cluster, and of the package (needs root, Go and micromamba)",
        action: Action::Upgrade(Scenarios {
            tests: &["e2e/cluster", "e2e/packages"],
            install: &["hosts", "etcd", "archive", "packages"],
            jobs: 2,
        }),
    },
    Step {
        name: "reference",
        help: "etcd 3.7.1 passes the tests of the API and of harmless clients, which validates them (needs Go)",
        action: Action::Reference(Scenarios {
            tests: &["e2e/clients/test_go.py"],
            install: &["etcd"],
            jobs: 1,
        }),
    },
    Step {
        name: "old-etcd",
        help: "adoptions, shadows and leaves with etcd 3.4 to 3.6 (needs Go and micromamba)",
        action: Action::OldEtcd,
    },
    Step {
        name: "kubernetes",
        help: "under kube-apiserver: moves from etcd 3.5 and 3.7 and back, and a slow link (needs Go and micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &[
                "e2e/kubernetes/test_scripts.py::test_no_acknowledged_object_is_lost_on_the_way_to_kelson_back_and_there_again",
                "e2e/kubernetes/test_scripts.py::test_a_paused_apiserver_on_a_slow_link_is_not_refused_and_loses_no_watch",
            ],
            install: &["old-etcd", "kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "first-light",
        help: "a real kube-apiserver over mutual TLS, while members are killed (needs micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/kubernetes/test_scripts.py::test_first_light"],
            install: &["kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "quotas",
        help: "kube-apiserver, beside a witness, fills the database with history and floods one prefix (needs micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/kubernetes/test_scripts.py::test_quotas"],
            install: &["kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "runaway",
        help: "five kinds of runaway controller, under a real kubelet, on Kelson and on etcd (needs root, Go and micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/kubernetes/test_runaway.py"],
            install: &["hosts", "etcd", "kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "replica",
        help: "kube-apiserver on a replica alone, through changes of the leader (needs micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/kubernetes/test_scripts.py::test_replica"],
            install: &["kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "put-back",
        help: "under kube-apiserver: deleted objects are put back, and a snapshot is inspected (needs Go and micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &[
                "e2e/kubernetes/test_scripts.py::test_put_back",
                "e2e/kubernetes/test_scripts.py::test_namesakes",
                "e2e/kubernetes/test_scripts.py::test_undo",
                "e2e/kubernetes/test_scripts.py::test_history",
                "e2e/kubernetes/test_pause.py",
                "e2e/kubernetes/test_scripts.py::test_inspect",
            ],
            install: &["etcd", "kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "informers",
        help: "two kube-apiservers and their informers under faults (needs Go and micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/kubernetes/test_scripts.py::test_informers"],
            install: &["kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "kubeadm",
        help: "the etcd phases of kubeadm's init, join and reset, under real kubelets (needs root, Go and micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/kubernetes/test_kubeadm.py"],
            install: &["hosts", "etcd", "kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "migration",
        help: "kelson cluster adopt and leave, under systemd and under real kubelets (needs root, Go and micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/migration"],
            install: &["hosts", "etcd", "packages", "kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "helm",
        help: "the procedures of the Helm chart under a real kubelet (needs root, Go and micromamba)",
        action: Action::BesideRelease(Scenarios {
            tests: &["e2e/helm"],
            install: &["hosts", "etcd", "archive", "kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "guest",
        help: "the package and the image under systemd and Docker, in an emulated Debian (needs root, Go and micromamba)",
        action: Action::Guest(Scenarios { tests: &["e2e/guest"], install: &["etcd", "guest"], jobs: 1 }),
    },
    Step {
        name: "mixin",
        help: "the alert rules and the dashboard on real metrics and incidents (needs Go)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/monitoring"],
            install: &["monitoring", "helm"],
            jobs: 1,
        }),
    },
    Step {
        name: "clients",
        help: "Python's clients, over gRPC, HTTP and WebSocket (needs pip)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/clients/test_python.py"],
            install: &["clients"],
            jobs: 1,
        }),
    },
    Step {
        name: "etcd-tests",
        help: "etcd's own tests/common suite and its tests of discovery (needs Go)",
        action: Action::EtcdTests,
    },
    Step {
        name: "process",
        help: "episodes of faults in network namespaces, with all checkers (needs root)",
        action: Action::Test {
            targets: &["--test", "process"],
            // Each plan twice, so that the test's minimum coverage does not depend on one episode's luck.
            settings: &[("KELSON_EPISODES", "18"), ("KELSON_REQUIRE_ALL", "1")],
        },
    },
    Step {
        name: "outages",
        help: "write gaps and leases in 92 situations, and an application on the Go client, compared with etcd (needs root and Go)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/outages/test_situations.py", "e2e/outages/test_application.py"],
            install: &["etcd"],
            jobs: 5,
        }),
    },
    Step {
        name: "apiserver",
        help: "a real kube-apiserver while DNS fails, or a member is cut off or has a hung disk (needs root, Go and micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/outages/test_apiserver.py"],
            install: &["kubernetes"],
            jobs: 1,
        }),
    },
    Step {
        name: "libraries",
        help: "client libraries of Python, Node, Java and Rust under faults, compared with etcd (needs root, Go, pip, npm, a JDK, Maven and micromamba)",
        action: Action::Scenarios(Scenarios {
            tests: &["e2e/outages/test_libraries.py"],
            install: &["etcd", "libraries"],
            jobs: 1,
        }),
    },
    Step {
        name: "power-cut",
        help: "power cuts on loop-mounted ext4, with etcd 3.5.1 as the control (needs root)",
        action: Action::PowerCut,
    },
    Step {
        name: "mutants",
        help: "mutation testing: every mutant must fail its checker",
        action: Action::Mutants,
    },
    Step {
        name: "fuzz",
        help: "every fuzz target for KELSON_FUZZ_SECONDS (120), with AddressSanitizer",
        action: Action::Fuzz,
    },
];
