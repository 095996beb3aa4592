name: prepare
description: Prepares an Ubuntu runner for the test suites.

outputs:
  cache-key:
    description: The key under which a job may save the caches, or nothing if they are current.
    value: ${{ steps.cache.outputs.cache-hit != 'true' && steps.cache.outputs.cache-primary-key || '' }}

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
    # The builds take more than the 14 GB that a runner guarantees. Ubuntu restricts the user namespaces that tests make.
    - shell: bash
      run: |
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup /opt/hostedtoolcache/CodeQL
        sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
        rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt --no-self-update
    # Cargo compiles our own crates again after each checkout, so only the tools and the dependencies are worth keeping.
    - id: cache
      uses: actions/cache/restore@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
      with:
        path: |
          ~/.cache/folkmoot
          ~/.cache/go-build
          target/debug/.fingerprint
          target/debug/build
          target/debug/deps/*.rlib
          target/debug/deps/*.rmeta
          target/debug/deps/*.so
        key: ci-${{ runner.arch }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock') }}
        restore-keys: ci-${{ runner.arch }}-${{ env.RUSTUP_TOOLCHAIN }}-
