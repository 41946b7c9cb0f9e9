# Runs the tests and lints that need no root, and builds the flakes. It has not run on GitHub yet.
name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: "0"

jobs:
  check:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: tests
            runner: ubuntu-24.04
            command: cargo test --locked --no-fail-fast --workspace
          - name: macOS
            runner: macos-15
            command: cargo test --locked --no-fail-fast --package cli
          - name: lints
            runner: ubuntu-24.04
            command: cargo --locked verify --keep-going --only fmt,layers,house,packaging,features,licences,clippy,doc
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The `rust-version` of Cargo.toml: a newer clippy has new lints.
      - name: Install Rust
        run: rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt && rustup default 1.95
      # Ubuntu restricts user namespaces, and the tests that need them would skip themselves.
      - name: Allow user namespaces
        if: runner.os == 'Linux'
        run: |
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          unshare --user --map-root-user --mount true
      - run: ${{ matrix.command }}

  nix:
    name: nix ${{ matrix.command }}
    # The runners of private repositories have too little memory for the AWS clients.
    if: ${{ !github.event.repository.private }}
    strategy:
      fail-fast: false
      matrix:
        command:
          - flake check
          - build ./terraform/examples/nixos/system
          - build ./terraform/examples/nixos/hello ./terraform/examples/nixos/app
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # It also enables flakes, and KVM for the test fleet.
      - uses: cachix/install-nix-action@v31
      - run: nix ${{ matrix.command }} --no-write-lock-file --print-build-logs
