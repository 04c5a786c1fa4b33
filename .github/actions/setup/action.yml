name: Set up
description: Trusts the checkout, restores built tools and downloaded crates, and installs micromamba.
runs:
  using: composite
  steps:
    # In a container the checkout belongs to another user.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - uses: actions/cache@v5
      with:
        path: |
          /usr/local/cargo/registry
          /usr/local/cargo/bin/cargo-nextest
          ~/.cache/reeve/bin
          ~/.cache/reeve/.crates.toml
          ~/.cache/reeve/release-*
        key: ${{ github.job }}-${{ hashFiles('Cargo.lock', '.config/nextest.toml', 'scripts/**/*.sh') }}
        restore-keys: ${{ github.job }}-
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
