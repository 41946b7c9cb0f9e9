# Builds the packages of a tag, and attaches them to a draft release. It has not run on GitHub yet.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    strategy:
      matrix:
        include:
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04 }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm }
          - { target: x86_64-apple-darwin, runner: macos-15-intel }
          - { target: aarch64-apple-darwin, runner: macos-15-intel }
    # The build takes 9 GB of memory. In public repositories these runners have 14 or 16 GB, but those with Apple silicon only 7.
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install stable --profile minimal && rustup default stable
      - name: Check that the tag is the version
        run: |
          version=$(cargo metadata --no-deps --format-version 1 --manifest-path packaging/Cargo.toml | jq -r '.packages[0].version')
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "::error::the tag must be v$version"; exit 1; }
      - name: Build the packages
        run: cargo xtask package --target ${{ matrix.target }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: target/package/deployinator*
          if-no-files-found: error

  install:
    needs: package
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: release
          merge-multiple: true
      - name: Install this platform's package
        run: |
          (cd release && shasum -a 256 deployinator* > SHA256SUMS)
          packaging/install.sh --url "file://$PWD/release" --prefix "$RUNNER_TEMP/installed"
      - name: Pack a release
        run: |
          mkdir -p app/bin && printf '#!/bin/sh\n' > app/bin/serve && chmod +x app/bin/serve
          "$RUNNER_TEMP/installed/bin/deployinator" pack app

  attach:
    needs: install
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
      - name: Add the install script and the checksums
        run: |
          url=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME
          sed "s|^RELEASE_URL=$|RELEASE_URL=$url|" packaging/install.sh > release/install.sh
          cd release && sha256sum deployinator* install.sh > SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" release/* --draft --verify-tag --title "$GITHUB_REF_NAME" --notes "See CHANGELOG.md."
