# Builds a signed release from a tag, and publishes it. See docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag must be v$version, the version in Cargo.toml. Correct one of them, and tag again."
            exit 1
          fi
      # Without a configured key, `cargo xtask dist` would sign with a new one that is lost with the runner.
      - name: Check that the key is stored
        env:
          HAS_SECRET_KEY: ${{ secrets.MINISIGN_SECRET_KEY != '' }}
        run: |
          if [ "$HAS_SECRET_KEY" != true ]; then
            echo "::error::The repository secret MINISIGN_SECRET_KEY is not set. See docs/internals/releasing.md."
            exit 1
          fi

  test:
    needs: check
    uses: ./.github/workflows/ci.yml

  advisories:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: .github/scripts/in-debian cargo xtask deny

  build:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - name: Write the secret key to a file
        env:
          SECRET_KEY: ${{ secrets.MINISIGN_SECRET_KEY }}
        run: |
          umask 077
          printf '%s\n' "$SECRET_KEY" >"$RUNNER_TEMP/minisign.key"
      # The public key is derived from the secret one. It and the URL are compiled into the binaries.
      - run: .github/scripts/in-debian cargo xtask dist
        env:
          SWARMLITE_DIST_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download
          SWARMLITE_DIST_SECRET_KEY: ${{ runner.temp }}/minisign.key
      - name: Remove the secret key
        if: always()
        run: rm -f "$RUNNER_TEMP/minisign.key"
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: release
          path: target/dist/${{ github.ref_name }}/
          if-no-files-found: error
          retention-days: 7

  # The macOS clients are built on Linux, so this is the first time that they run.
  run-on-macos:
    needs: build
    strategy:
      matrix:
        include:
          - { runner: macos-15, arch: aarch64 }
          - { runner: macos-15-intel, arch: x86_64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: release
          path: release
      - name: Run the client
        env:
          ARCH: ${{ matrix.arch }}
        run: |
          version=${GITHUB_REF_NAME#v}
          mkdir client
          tar -xzf "release/swarmlite-client-$version-$ARCH-macos.tar.gz" -C client --strip-components 1
          test "$(client/swarmlite --version)" = "swarmlite $version"
          client/swarmlite stack config -c examples/hello/compose.yml

  publish:
    needs: [test, advisories, run-on-macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: release
          path: release
      - run: .github/scripts/publish release
        env:
          GH_TOKEN: ${{ github.token }}

  # This is a separate job, so that it can be repeated alone. A pre-release has a hyphen in its version.
  formula:
    needs: publish
    if: ${{ !contains(github.ref_name, '-') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
          ref: ${{ github.event.repository.default_branch }}
      - run: .github/scripts/update-formula
        env:
          GH_TOKEN: ${{ github.token }}
