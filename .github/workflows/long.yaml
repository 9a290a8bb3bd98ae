# Runs each step of `cargo xtask long` once a week, on a runner of its own.
name: Long suites

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # `counts` depends on the compiler that recorded its figures, and `waits` on a quiet machine. Their failure does not fail the run.
    continue-on-error: ${{ matrix.step == 'counts' || matrix.step == 'waits' }}
    strategy:
      fail-fast: false
      matrix:
        # A test in xtask/src/long/mod.rs compares this list with the steps.
        step:
          - no-debug
          - macos
          - embed
          - crates
          - counts
          - waits
          - production
          - large
          - storage
          - cost
          - properties
          - sim
          - cluster
          - procedures
          - upgrade
          - reference
          - old-etcd
          - kubernetes
          - first-light
          - quotas
          - runaway
          - replica
          - put-back
          - informers
          - kubeadm
          - migration
          - helm
          - guest
          - mixin
          - clients
          - etcd-tests
          - process
          - outages
          - apiserver
          - libraries
          - power-cut
          - mutants
          - fuzz
    env:
      STEP: ${{ matrix.step }}
      # These two keep the builds within a runner's disk.
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v6
        with:
          # The steps look up earlier releases in the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with: {go-version-file: e2e/go.mod, cache: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: actions/setup-node@v6
        with: {node-version: 26}
      - uses: actions/setup-java@v6
        if: matrix.step == 'libraries'
        with: {distribution: temurin, java-version: 25}
      - uses: mamba-org/setup-micromamba@v3
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes debian-archive-keyring dnsmasq-base faketime haproxy nftables openssh-server python3-venv strace valgrind
          sudo .ci/downgrade-containerd
          rustup default 1.100
      # Many steps need root for network namespaces and loop devices.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask long --only "$STEP"
