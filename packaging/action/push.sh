#!/usr/bin/env bash
# The one step of action.yml, which sets every INPUT_ variable. Nothing is unpacked or run before its SHA-256 is checked.
set -uo pipefail

work=$(mktemp -d "$RUNNER_TEMP/deployinator.XXXXXX") || exit
trap 'rm -rf "$work"' EXIT

# fail CODE MESSAGE
fail() {
    echo "error: $2"
    exit "$1"
}

# GitHub does not enforce `required`.
check_inputs() {
    [[ $INPUT_AGENTS ]] || fail 64 "the input agents is required"
    [[ $INPUT_RELEASE ]] || fail 64 "the input release is required"
    [[ ${INPUT_DOWNTIME:-false} =~ ^(true|false)$ ]] || fail 64 "downtime must be true or false"
    # A key in place of its file would be printed in the error about a missing file.
    [[ -z $INPUT_NIX_KEY || -r $INPUT_NIX_KEY ]] || fail 64 "nix-key must name a readable file that has the key"
}

find_cli() {
    if [[ $INPUT_CLI_URL ]]; then
        [[ $INPUT_CLI_SHA256 =~ ^[0-9a-fA-F]{64}$ ]] || fail 64 "cli-sha256 must have 64 hexadecimal digits, as sha256sum prints them"
        cli=$work/deployinator
        fetch
    else
        [[ -z $INPUT_CLI_SHA256 ]] || fail 64 "cli-sha256 checks only a download; set cli-url too, or remove it"
        cli=$(command -v deployinator) || fail 64 "deployinator is not on the PATH; install it in an earlier step, or set cli-url"
    fi
}

# The URL is never printed: it may be presigned.
fetch() {
    local file=$work/download found
    curl --silent --show-error --fail --location --globoff --retry 3 --connect-timeout 10 --max-time 300 \
        --output "$file" --url "$INPUT_CLI_URL" || fail 69 "the command line was not downloaded; check cli-url"
    found=$(sha256sum < "$file" | cut -d ' ' -f 1)
    [[ $found == "${INPUT_CLI_SHA256,,}" ]] ||
        fail 64 "the download's SHA-256 is $found, not $INPUT_CLI_SHA256; check cli-url and cli-sha256"
    if gzip --test < "$file" 2> /dev/null; then
        tar --extract --gzip --to-stdout --file "$file" --wildcards '*/bin/deployinator' > "$work/deployinator" ||
            fail 64 "the tarball has no bin/deployinator; use the one that cargo xtask package makes"
    else
        mv "$file" "$work/deployinator"
    fi
    chmod +x "$work/deployinator"
}

push() {
    # Agents know the job's key for 12 hours, so it must not stay for the runner's next job. RUNNER_TEMP is emptied between jobs.
    export XDG_CONFIG_HOME=$RUNNER_TEMP/deployinator-config DEPLOYINATOR_AGENTS=$INPUT_AGENTS
    [[ -z $INPUT_TLS ]] || export DEPLOYINATOR_TLS=$INPUT_TLS
    [[ -z $INPUT_OIDC ]] || export DEPLOYINATOR_OIDC=$INPUT_OIDC
    local options=(--wait) services service
    [[ -z $INPUT_RELEASE_SHA256 ]] || options+=("--sha256=$INPUT_RELEASE_SHA256")
    [[ -z $INPUT_NIX_KEY ]] || options+=("--nix-key=$INPUT_NIX_KEY")
    [[ -z $INPUT_MANIFEST ]] || options+=("--manifest=$INPUT_MANIFEST")
    [[ -z $INPUT_PLATFORM ]] || options+=("--platform=$INPUT_PLATFORM")
    IFS=', ' read -ra services <<< "${INPUT_SERVICE//$'\n'/ }"
    for service in "${services[@]}"; do options+=("--service=$service"); done
    [[ $INPUT_DOWNTIME != true ]] || options+=(--downtime)
    [[ -z $INPUT_POLICY ]] || options+=("--policy=$INPUT_POLICY")
    [[ -z $INPUT_UNTIL ]] || options+=("--until=$INPUT_UNTIL")
    [[ -z $INPUT_TIMEOUT ]] || options+=("--timeout=$INPUT_TIMEOUT")
    "$cli" whoami && "$cli" push "${options[@]}" -- "$INPUT_RELEASE"
}

# As in docs/reference/exit-codes.md.
meaning() {
    case $1 in
    0) echo "completed" ;;
    1) echo "failed or aborted" ;;
    2) echo "failed, and the roll back failed too" ;;
    3) echo "halted or blocked, and needs action" ;;
    4) echo "replaced by a newer push" ;;
    5) echo "rejected" ;;
    64) echo "wrong input" ;;
    69) echo "unavailable" ;;
    75) echo "timed out; the rollout continues" ;;
    *) echo "result unknown" ;;
    esac
}

(check_inputs && find_cli && push) < /dev/null 2>&1 | tee "$work/log"
code=${PIPESTATUS[0]}

echo "exit-code=$code" >> "$GITHUB_OUTPUT"
{
    printf '### Deployinator: %s (exit code %s)\n\n' "$(meaning "$code")" "$code"
    # Indented, because a service's output could close a fence. GitHub drops a summary of more than 1 MiB.
    tail -n 200 "$work/log" | tail -c 100000 | tr -d '\r' | sed 's/^/    /'
} >> "$GITHUB_STEP_SUMMARY"
exit "$code"
