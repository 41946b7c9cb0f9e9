# Builds the hosts' NixOS system, and publishes it as the one that new hosts boot.
name: system

on: workflow_dispatch

concurrency: system

permissions:
  contents: read

jobs:
  system:
    runs-on: [self-hosted, shop-builder]
    steps:
      - uses: actions/checkout@v5
        with:
          submodules: true
      - run: nix build --no-update-lock-file ./terraform/examples/nixos/system
      - run: deployinator-publish ./result
