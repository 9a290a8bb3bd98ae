//! [`STEPS`]: the table of the suites that `cargo xtask long` runs.

use super::suite::{Suite, Tool};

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
    Test {
        targets: &'static [&'static str],
        settings: &'static [(&'static str, &'static str)],
    },
    /// The `sim` suite, on seeds that depend on the commit.
    Simulation,
    /// The API and Kubernetes suites and the Go client's harmless clients, against the reference etcd.
    Reference,
    /// The tests of adoptions and shadows, with each older release of etcd.
    OldEtcd,
    /// The move from etcd 3.5 and 3.7 and back, under kube-apiserver.
    Kubernetes,
    /// `e2e/outages/suite.py` on its default seeds.
    Outages,
    /// `cargo xtask upgrade` from the newest release, and the tests that need the binary of release 0.2.0.
    Upgrade,
    /// `cargo xtask mutants`.
    Mutants,
    /// `cargo xtask power-cut` at its default size, with the control.
    PowerCut,
    /// `cargo semver-checks` against the newest release.
    Semver,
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
        name: "semver",
        help: "the public Rust API against the newest release (needs cargo-semver-checks)",
        action: Action::Semver,
    },
    Step {
        name: "no-debug",
        help: "everything compiles without debug assertions, as in a release build",
        action: Action::Suite(Suite {
            commands: &[".ci/check-release-code"],
            tools: &[],
        }),
    },
    Step {
        name: "macos",
        help: "everything compiles for macOS on arm64, with the oldest supported Rust (needs micromamba)",
        action: Action::Suite(Suite {
            commands: &[".ci/check-macos"],
            tools: &[],
        }),
    },
    Step {
        name: "embed",
        help: "the example that embeds a cluster in a Rust test (needs micromamba)",
        action: Action::Suite(Suite {
            commands: &["cargo test --manifest-path examples/embed/Cargo.toml"],
            tools: &[Tool::Protoc],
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
        name: "properties",
        help: "the unit tests, with more cases for each property",
        action: Action::Test {
            targets: &["--lib"],
            settings: &[("PROPTEST_CASES", "1500")],
        },
    },
    Step {
        name: "sim",
        help: "seeds of the deterministic simulation",
        action: Action::Simulation,
    },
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
        help: "a rolling upgrade from the newest release and back, kelson cluster, and release 0.2.0 (needs root, Go, sshd and sudo)",
        action: Action::Upgrade,
    },
    Step {
        name: "reference",
        help: "etcd 3.7.1 passes the tests of the API and of harmless clients, which validates them (needs Go)",
        action: Action::Reference,
    },
    Step {
        name: "old-etcd",
        help: "adoptions, shadows and leaves with etcd 3.4 to 3.6 (needs Go and micromamba)",
        action: Action::OldEtcd,
    },
    Step {
        name: "kubernetes",
        help: "under kube-apiserver: moves from etcd 3.5 and 3.7 and back, and a slow link (needs Go and micromamba)",
        action: Action::Kubernetes,
    },
    Step {
        name: "first-light",
        help: "a real kube-apiserver over mutual TLS, while members are killed (needs micromamba)",
        action: Action::Suite(Suite {
            commands: &["e2e/kubernetes/first-light.sh"],
            tools: &[Tool::Kelson, Tool::Kubernetes],
        }),
    },
    Step {
        name: "quotas",
        help: "kube-apiserver, beside a witness, fills the database with history and floods one prefix (needs micromamba)",
        action: Action::Suite(Suite {
            commands: &["WITNESS=c e2e/kubernetes/quotas.sh"],
            tools: &[Tool::Kelson, Tool::Kubernetes],
        }),
    },
    Step {
        name: "replica",
        help: "kube-apiserver on a replica alone, through changes of the leader (needs micromamba)",
        action: Action::Suite(Suite {
            commands: &["e2e/kubernetes/replica.sh"],
            tools: &[Tool::Kelson, Tool::Kubernetes],
        }),
    },
    Step {
        name: "put-back",
        help: "under kube-apiserver: deleted objects are put back, and a snapshot is inspected (needs Go and micromamba)",
        action: Action::Suite(Suite {
            commands: &[
                "KUBECTL=kubectl e2e/kubernetes/put-back.sh",
                "KUBECTL=kubectl e2e/kubernetes/namesakes.sh",
                "KUBECTL=kubectl e2e/kubernetes/undo.sh",
                "KUBECTL=kubectl ETCD=etcd e2e/kubernetes/undo.sh",
                "KUBECTL=kubectl e2e/kubernetes/inspect.sh",
                "KUBECTL=kubectl ETCD=etcd e2e/kubernetes/inspect.sh",
            ],
            tools: &[Tool::Kelson, Tool::Kubernetes, Tool::Helm, Tool::Etcdctl],
        }),
    },
    Step {
        name: "informers",
        help: "two kube-apiservers and their informers under faults (needs Go and micromamba)",
        action: Action::Suite(Suite {
            commands: &["e2e/kubernetes/informers.sh"],
            tools: &[Tool::Kelson, Tool::Kubernetes],
        }),
    },
    Step {
        name: "kubeadm",
        help: "the etcd phases of kubeadm's init, join and reset, and the move of its static pods (needs root, Go and micromamba)",
        action: Action::Suite(Suite {
            commands: &[
                "e2e/kubernetes/kubeadm.sh",
                "e2e/cluster/cluster.py kubeadms_static_pods_move_and_return",
            ],
            tools: &[Tool::Kelson, Tool::Kubernetes, Tool::Etcdctl],
        }),
    },
    Step {
        name: "helm",
        help: "the procedures of the Helm chart under real controllers (needs root, Go and micromamba)",
        action: Action::Suite(Suite {
            commands: &["e2e/helm/procedures.py"],
            tools: &[Tool::Kelson, Tool::Kubernetes, Tool::Etcdctl, Tool::Helm],
        }),
    },
    Step {
        name: "guest",
        help: "the package and the image under systemd and Docker, in an emulated Debian (needs root, Go and micromamba)",
        action: Action::Suite(Suite {
            commands: &[
                ".ci/install debootstrap:debootstrap qemu-system-x86_64:qemu-system-x86 qemu-img:qemu-utils mke2fs:e2fsprogs",
                ".ci/fetch-archive-tools",
                "cargo xtask dist --arch amd64 --no-pgo --etcd-tools required",
                "e2e/guest/procedures.py",
            ],
            tools: &[Tool::Etcdctl],
        }),
    },
    Step {
        name: "mixin",
        help: "etcd's alert rules and Kelson's dashboard on real metrics (needs Go)",
        action: Action::Suite(Suite {
            commands: &["e2e/monitoring/mixin.sh", "e2e/monitoring/dashboard.py"],
            tools: &[Tool::Kelson, Tool::Prometheus],
        }),
    },
    Step {
        name: "clients",
        help: "Python's clients, over gRPC, HTTP and WebSocket (needs pip)",
        action: Action::Suite(Suite {
            commands: &["python3 e2e/clients/python_clients.py $KELSON"],
            tools: &[Tool::Kelson, Tool::PythonClients],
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
        action: Action::Outages,
    },
    Step {
        name: "libraries",
        help: "client libraries of Python, Node, Java and Rust under faults, compared with etcd (needs root, Go, pip and micromamba)",
        action: Action::Suite(Suite {
            commands: &[
                ".ci/install ip:iproute2 npm:npm javac:default-jdk-headless mvn:maven",
                "e2e/outages/libraries.py --kelson $KELSON",
            ],
            tools: &[Tool::Kelson, Tool::Etcdctl, Tool::Protoc],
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
