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
        with:
          submodules: true
      # It comes from the published system. Building it from this commit could take longer than the deploy.
      - name: Put the CLI on the PATH
        run: |
          published=$(aws s3 cp "${BUILDER_CHANNEL:?is not set: replace the builder}" -) ||
            { echo "::error::Cannot read the published system. Run the workflow 'system'."; exit 1; }
          nix-store --realise "$(jq --raw-output .path <<< "$published")" --add-root "$RUNNER_TEMP/system"
          dirname "$(readlink -f "$RUNNER_TEMP/system/sw/bin/deployinator")" >> "$GITHUB_PATH"
      - name: Build
        run: nix build --no-update-lock-file ./terraform/examples/nixos/app
      - name: Sign and copy to the cache
        run: deployinator-publish --no-channel ./result
      - name: Push and wait
        uses: ./
        env:
          DEPLOYINATOR_STRICT: 1
        with:
          agents: ec2:shop
          tls: aws:shop
          release: ./result
          timeout: 10m
