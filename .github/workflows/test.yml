# The tests of each change. The nightly run and the release call this workflow too.
name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      level:
        description: The flag for cargo xtask test
        type: string
        default: --ci

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The tests install Debian's packages, and need root for namespaces, mounts and TAP devices.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    env:
      CARGO_INCREMENTAL: 0
      LEVEL: ${{ inputs.level || '--ci' }}
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests of upgrades build the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          cargo install --locked cargo-nextest@0.9.143
      - run: cargo xtask test "$LEVEL"
