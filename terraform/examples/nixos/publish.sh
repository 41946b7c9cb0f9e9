#!/usr/bin/env bash
# Builds a flake of this folder as ./result, signs it, and copies it to the fleet's cache.
set -euo pipefail
SIGNING_KEY=$(realpath -m "${SIGNING_KEY:-$HOME/shop.key}")
cd "$(dirname "$(readlink -f "$0")")"

publisher=../../../nixos/publish.sh

# fail EXIT-CODE MESSAGE
fail() {
    echo "error: $2" >&2
    exit "$1"
}

output() {
    jq --exit-status --raw-output ".$1.value" <<< "$outputs" ||
        fail 5 "Terraform has no output $1. If the fleet exists, get its terraform.tfstate first. Then run \`terraform apply\`"
}

# After a failure, `deployinator push ./result` must not find an earlier build.
[[ ! -L result ]] || rm result

[[ $# == 1 && -f $1/flake.nix ]] || fail 64 "name one folder with a flake, such as system, hello or app"
flake=$(realpath --relative-to=. "$1")
[[ $(git ls-files -- "$flake/flake.nix") ]] || fail 5 "Nix sees only tracked files: run \`git add $flake\`"

[[ -f $publisher ]] || fail 5 "Deployinator is missing: run \`git submodule update --init\`"
if git cat-file -e HEAD:.gitmodules 2> /dev/null && ! git diff --quiet HEAD -- deployinator; then
    fail 5 "deployinator differs from its pin: commit the change if it is yours, or run \`git submodule update\`"
fi

outputs=$(terraform output -json)
CACHE=$(output cache)
CHANNEL=$(output system_channel)
export CACHE CHANNEL SIGNING_KEY

# The cache keeps a path's first signature, so a wrong key would make the path unusable.
[[ -r $SIGNING_KEY ]] || fail 5 "cannot read $SIGNING_KEY: set SIGNING_KEY to the file with the fleet's signing key"
public_key=$(nix key convert-secret-to-public < "$SIGNING_KEY")
[[ $public_key == "$(output public_key)" ]] ||
    fail 5 "the hosts do not trust $SIGNING_KEY: set SIGNING_KEY to the file with the fleet's signing key"

# Nix caches a submodule under the outer commit, so the user's cache may have an outdated one.
empty_cache=$(mktemp -d)
trap 'rm -rf "$empty_cache"' EXIT
NIX_CACHE_HOME=$empty_cache XDG_CACHE_HOME=$empty_cache nix build "./$flake?submodules=1"

options=()
[[ $flake == system ]] || options=(--no-channel)

# Nix cannot use every kind of login that `aws` can, so it gets a copy of the credentials. That copy may last only minutes.
# It stays in the subshell, or `aws` would export it again instead of a new one.
publish() (
    eval "$credentials"
    bash -euo pipefail "$publisher" "${options[@]}" ./result
)

credentials=$(aws configure export-credentials --format env)
for ((attempt = 1; ; attempt++)); do
    publish && exit
    code=$?
    renewed=$(aws configure export-credentials --format env)
    # Some logins give new credentials at every call, so the attempts are limited too.
    [[ $renewed != "$credentials" && $attempt -lt 10 ]] || exit "$code"
    echo "the credentials may have expired; resuming the copy with new ones" >&2
    credentials=$renewed
done
