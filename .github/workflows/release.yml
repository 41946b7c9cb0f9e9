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
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    # The build takes 9 GB of memory. The standard runners of public repositories have 16 GB.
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
        run: cargo xtask package --target "$(uname -m)-unknown-linux-gnu"
      - name: Install them
        run: packaging/install.sh --url "file://$PWD/target/package" --prefix "$RUNNER_TEMP/installed"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/package/deployinator*
          if-no-files-found: error

  attach:
    needs: package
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
