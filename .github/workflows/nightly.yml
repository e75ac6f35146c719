# Runs the default and extended test tiers, and the generated scenarios, each with a new seed that its output names.
# Also tests the upgrades from the last two releases.
name: Nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  extended:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - id: dependencies
        uses: ./.github/actions/restore-dependencies
        with:
          name: extended
      - run: .github/scripts/in-debian cargo xtask test --all
      - uses: ./.github/actions/save-dependencies
        with:
          key: ${{ steps.dependencies.outputs.missing-key }}
      - if: failure()
        uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: logs
          path: target/xtask/*.log
          retention-days: 14

  upgrade:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
          # The earlier releases are built from the history.
          fetch-depth: 0
      # ci.yml saves this cache.
      - uses: ./.github/actions/restore-dependencies
        with:
          name: default
      - run: .github/scripts/in-debian cargo xtask upgrade

  explore:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      # ci.yml saves this cache.
      - uses: ./.github/actions/restore-dependencies
        with:
          name: default
      - run: .github/scripts/in-debian cargo xtask explore --minutes 60
      - if: failure()
        uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: findings
          path: target/explore
          retention-days: 14
