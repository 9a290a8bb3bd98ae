# Runs the parts of .ci/run on every change. A tag vVERSION also runs `.ci/run release`, and then publishes the packages, the image, the chart and their checksums.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

env:
  # The repository variable REGISTRY is the host of a registry that accepts this workflow's token, such as GitHub's own.
  REGISTRY: ${{ vars.REGISTRY }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(startsWith(github.ref, 'refs/tags/v') && '["lint", "tests", "interop", "release"]' || '["lint", "tests", "interop"]') }}
    env:
      PART: ${{ matrix.part }}
      ADVISORIES: ${{ matrix.part == 'release' && '1' || '' }}
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with: {go-version-file: e2e/go.mod, cache: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: actions/setup-node@v6
        with: {node-version: 26}
      - uses: mamba-org/setup-micromamba@v3
      # The version is pinned because each release of clippy adds lints. The runners install no components by default.
      - run: rustup toolchain install 1.100 --profile minimal --component clippy,rustfmt && rustup default 1.100
      - if: matrix.part == 'release'
        run: sudo .ci/downgrade-containerd
      # The tests need root for network namespaces and loop devices. sudo resets the environment, so the variables are passed on by name.
      - run: sudo env "CI=$CI" "PATH=$PATH" "HOME=$HOME" "KELSON_ADVISORIES=$ADVISORIES" .ci/run "$PART"

  # macOS is for development, so this job runs the README's commands and none of the suites that need Linux.
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: cargo run --locked -- --version
      - run: cargo test --locked --no-fail-fast
      - run: cargo test-all --locked --no-fail-fast

  # The build runs the code of every dependency, so it has no token that can write.
  build:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with: {go-version-file: e2e/go.mod, cache: false}
      - uses: azure/setup-helm@v5
      - name: Check the tag and the settings
        run: |
          test "v$(sed -n 's/^version: //p' deploy/helm/Chart.yaml)" = "$GITHUB_REF_NAME"
          echo "IMAGE=${REGISTRY:?set the repository variable REGISTRY}/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
          echo "KELSON_MANUAL_URL=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME" >> "$GITHUB_ENV"
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
          rustup default 1.100
          rustup component add llvm-tools
          rustup target add aarch64-unknown-linux-gnu
      - run: cargo xtask dist --arch amd64 --arch arm64 --etcd-tools required
      - name: Package the chart
        run: |
          sed -i "s|^  repository: kelson$|  repository: $IMAGE|" deploy/helm/values.yaml
          sed -i "s|^    manualUrl: .*|    manualUrl: $KELSON_MANUAL_URL|" deploy/helm/values.yaml
          helm package deploy/helm --destination target/dist
          cd target/dist && sha256sum kelson-*.tgz >> SHA256SUMS
      - uses: actions/upload-artifact@v7
        with: {name: dist, path: target/dist, if-no-files-found: error}

  # It runs on another machine, and only uploads what was built.
  release:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v5
      - uses: actions/download-artifact@v8
        with: {name: dist, path: target/dist}
      - run: sudo apt-get update && sudo apt-get install --yes skopeo
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          IMAGE=$REGISTRY/${GITHUB_REPOSITORY,,}
          TAG=$(sed -n 's/^appVersion: //p' deploy/helm/Chart.yaml)
          skopeo login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY" <<< "$GH_TOKEN"
          skopeo copy --all "oci-archive:target/dist/kelson-${GITHUB_REF_NAME#v}.oci.tar" "docker://$IMAGE:$TAG"
          helm registry login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY" <<< "$GH_TOKEN"
          helm push target/dist/kelson-*.tgz "oci://$IMAGE/charts"
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." target/dist/*
