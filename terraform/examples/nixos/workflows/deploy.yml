# Builds the application and rolls it out. The job fails unless the rollout completes.
name: deploy

on:
  push:
    branches: [main]
  workflow_dispatch:

# Otherwise an older commit could be pushed after a newer one.
concurrency: deploy

permissions:
  contents: read

jobs:
  deploy:
    runs-on: [self-hosted, shop-builder]
    steps:
      - uses: actions/checkout@v5
      # The workflow `system` has built it already.
      - name: Put the CLI on the PATH
        run: |
          nix build --no-update-lock-file --out-link "$RUNNER_TEMP/cli" ./terraform/examples/nixos/system#deployinator
          echo "$RUNNER_TEMP/cli/bin" >> "$GITHUB_PATH"
      - name: Build
        run: nix build --no-update-lock-file ./terraform/examples/nixos/app
      - name: Sign and copy to the cache
        run: deployinator-publish --no-channel ./result
      - name: Push and wait
        uses: ./
        with:
          agents: ec2:shop
          tls: aws:shop
          release: ./result
          timeout: 10m
