name: Save dependencies
description: Saves the Rust dependencies, on main only. It deletes the workspace's artifacts, so it must follow the tests.

inputs:
  key:
    description: The output missing-key of restore-dependencies.
    required: true

runs:
  using: composite
  steps:
    # GitHub confines a pull request's caches to it, but they would still push those of main out of the 10 GB limit.
    - id: prune
      if: inputs.key != '' && github.ref == 'refs/heads/main' && !startsWith(github.event_name, 'pull_request')
      shell: bash
      run: |
        profiles=(target/debug target/release target/client/debug)
        # The container's files belong to root, and the cache action runs as the runner's user.
        for directory in ~/.cargo/registry "${profiles[@]}"; do
          if [ -d "$directory" ]; then sudo chown -R "$(id -u):$(id -g)" "$directory"; fi
        done
        .github/scripts/keep-dependencies "${profiles[@]}"
    - if: steps.prune.outcome == 'success'
      uses: actions/cache/save@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
      with:
        key: ${{ inputs.key }}
        # The same list as in restore-dependencies.
        path: |
          ~/.cargo/registry/cache
          ~/.cargo/registry/index
          target/debug
          target/release
          target/client/debug
