name: Restore dependencies
description: Restores the downloaded and compiled Rust dependencies. Does nothing for a tag, so a release uses no cache.

inputs:
  name:
    description: The name of the cache. Jobs that share a name must build the same dependencies, and only one may save.
    required: true

outputs:
  missing-key:
    description: The key for save-dependencies, or nothing if the cache exists.
    value: ${{ steps.cache.outputs.cache-hit != 'true' && steps.cache.outputs.cache-primary-key || '' }}

runs:
  using: composite
  steps:
    # `rust-version` omits the patch release, so the compiler is asked. in-debian also frees the space for the cache.
    - id: rust
      if: github.ref_type != 'tag'
      shell: bash
      run: |
        if [ "$RUNNER_OS" = Linux ]; then
          version=$(.github/scripts/in-debian rustc --version | tail -n 1)
        else
          version=$(rustc --version)
        fi
        echo "version=$(cut -d ' ' -f 2 <<<"$version")" >>"$GITHUB_OUTPUT"
        mkdir -p ~/.cargo/registry
        echo "CACHED_REGISTRY=$HOME/.cargo/registry" >>"$GITHUB_ENV"
    # There are no restore-keys, because cargo never deletes outdated artifacts, so each cache would exceed the last.
    - id: cache
      if: github.ref_type != 'tag'
      uses: actions/cache/restore@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
      with:
        key: cargo-${{ inputs.name }}-${{ runner.os }}-${{ runner.arch }}-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock', '**/Cargo.toml', '.cargo/config.toml', '.github/scripts/in-debian', '.github/scripts/keep-dependencies') }}
        # A cache is found only if save-dependencies has the same list.
        path: |
          ~/.cargo/registry/cache
          ~/.cargo/registry/index
          target/debug
          target/release
          target/client/debug
