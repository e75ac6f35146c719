# Runs the default test tier on Linux, and the client's unit tests on macOS.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - id: dependencies
        uses: ./.github/actions/restore-dependencies
        with:
          name: default
      - run: .github/scripts/in-debian .ci/run
      - uses: ./.github/actions/save-dependencies
        with:
          key: ${{ steps.dependencies.outputs.missing-key }}
      - if: failure()
        uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: logs
          path: target/xtask/*.log
          retention-days: 14

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$rust" --profile minimal --no-self-update
          rustup default "$rust"
      - id: dependencies
        uses: ./.github/actions/restore-dependencies
        with:
          name: client
      # The integration tests need a daemon, which runs only on Linux.
      - run: cargo test --locked -p swarmlite -p swarmlite-provision --bin swarmlite --lib
      - uses: ./.github/actions/save-dependencies
        with:
          key: ${{ steps.dependencies.outputs.missing-key }}
