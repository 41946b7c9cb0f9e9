# Builds the packages. For a tag, it attaches them to a draft release. It has not run on GitHub yet.
name: Release

on:
  push:
    tags: ["v*"]
  # On a branch, this is a trial: the packages are only kept as artifacts.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  package:
    strategy:
      fail-fast: false
      matrix:
        # The build takes 9 GB of memory. In public repositories the Linux runners have 16 GB. Those with Apple silicon
        # have 7 and must swap, but GitHub retires the larger Intel ones in August 2027.
        include:
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04 }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm }
          - { target: x86_64-apple-darwin, runner: macos-15, emulator: arch -x86_64 }
          - { target: aarch64-apple-darwin, runner: macos-15 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The `rust-version` of Cargo.toml, which the tests use too.
      - name: Install Rust
        run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: Check that the tag is the version
        if: github.ref_type == 'tag'
        run: |
          version=$(cargo metadata --no-deps --format-version 1 --manifest-path packaging/Cargo.toml | jq -r '.packages[0].version')
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "::error::the tag must be v$version"; exit 1; }
      - name: Build the packages
        run: cargo xtask package --target ${{ matrix.target }}
      - name: Install the package
        run: ${{ matrix.emulator }} /bin/sh packaging/install.sh --url "file://$PWD/target/package" --prefix "$RUNNER_TEMP/installed"
      - name: Pack a release
        run: |
          mkdir -p app/bin && printf '#!/bin/sh\n' > app/bin/serve && chmod +x app/bin/serve
          "$RUNNER_TEMP/installed/bin/deployinator" pack app
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: target/package/deployinator*
          if-no-files-found: error

  attach:
    needs: package
    # A failed macOS job must not block the Linux packages.
    if: ${{ !cancelled() && github.ref_type == 'tag' }}
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: release
          merge-multiple: true
      - name: Check that the Linux packages exist
        run: |
          for processor in x86_64 aarch64; do
            package=release/deployinator-${GITHUB_REF_NAME#v}-$processor
            [ -f "$package.tar.gz" ] || { echo "::error::the Linux package for $processor is missing"; exit 1; }
            [ -f "$package-darwin.tar.gz" ] || echo "::warning::the draft has no macOS package for $processor"
          done
      - name: Add the install script and the checksums
        run: |
          url=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME
          sed "s|^RELEASE_URL=$|RELEASE_URL=$url|" packaging/install.sh > release/install.sh
          cd release && sha256sum deployinator* install.sh > SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" release/* --draft --verify-tag --title "$GITHUB_REF_NAME" --notes "See CHANGELOG.md."
