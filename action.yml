# The page is docs/guide/ci.md. Not tried on GitHub itself: tests run the script against a fleet on one machine.
name: Deployinator
description: Pushes a release to a fleet, and waits until its rollout has ended

inputs:
  cli-url:
    description: Where the command line is, as the tarball of `cargo xtask package` or as the program itself. Without it, `deployinator` must be on the PATH
  cli-sha256:
    description: The SHA-256 of that file. Required with `cli-url`
  agents:
    description: Addresses of agents, separated by commas, or `ec2:CLUSTER` or `ec2-public:CLUSTER` to find them by their tag
    required: true
  tls:
    description: As DEPLOYINATOR_TLS. How agents are checked and, without `oidc`, how the job identifies itself
  oidc:
    description: "`github` for the job's own token, which needs the permission `id-token: write`; or `env:VARIABLE`"
  release:
    description: A directory, archive, executable, container image or Nix store path on the runner, or the URL of an archive
    required: true
  release-sha256:
    description: The SHA-256 of an archive that does not have it in its name
  nix-key:
    description: A file with the secret key that signs a Nix store path before its upload
  manifest:
    description: The deployinator.toml for a container image, in place of the image's own
  platform:
    description: The hosts' platform for a container image, such as linux/arm64
  service:
    description: The service, if the fleet has several, or "@system" (in quotes) for a system release. For a joint push, several in their order, separated by commas
  downtime:
    description: "`true` to stop all hosts before the migration"
  policy:
    description: A TOML file with the service's new policy
  until:
    description: "`held` to exit with 3 once the rollout needs action, as at an approval; or `canary`"
  timeout:
    description: How long to wait, such as 10m. The rollout continues afterwards

outputs:
  exit-code:
    description: The exit code of `deployinator push --wait`
    value: ${{ steps.push.outputs.exit-code }}

runs:
  using: composite
  steps:
    - id: push
      shell: bash
      # An expression in `run` would be pasted into the script, and a branch's name could run commands.
      run: exec bash "$GITHUB_ACTION_PATH/packaging/action/push.sh"
      env:
        INPUT_CLI_URL: ${{ inputs.cli-url }}
        INPUT_CLI_SHA256: ${{ inputs.cli-sha256 }}
        INPUT_AGENTS: ${{ inputs.agents }}
        INPUT_TLS: ${{ inputs.tls }}
        INPUT_OIDC: ${{ inputs.oidc }}
        INPUT_RELEASE: ${{ inputs.release }}
        INPUT_RELEASE_SHA256: ${{ inputs.release-sha256 }}
        INPUT_NIX_KEY: ${{ inputs.nix-key }}
        INPUT_MANIFEST: ${{ inputs.manifest }}
        INPUT_PLATFORM: ${{ inputs.platform }}
        INPUT_SERVICE: ${{ inputs.service }}
        INPUT_DOWNTIME: ${{ inputs.downtime }}
        INPUT_POLICY: ${{ inputs.policy }}
        INPUT_UNTIL: ${{ inputs.until }}
        INPUT_TIMEOUT: ${{ inputs.timeout }}
