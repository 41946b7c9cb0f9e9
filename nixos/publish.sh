# shellcheck shell=bash
# Publishes a store path, and then has the fleet's channel name it. CACHE, CHANNEL and SIGNING_KEY come from builder.nix.
usage() {
    echo "usage: deployinator-publish [--channel s3://BUCKET/KEY | --no-channel] PATH" >&2
    echo "PATH is in the Nix store or a link to it, such as ./result" >&2
    exit 64
}
if [ "${1-}" = --channel ]; then
    [[ ${2-} == s3://?*/?* ]] || usage
    CHANNEL=$2
    shift 2
elif [ "${1-}" = --no-channel ]; then
    CHANNEL=
    shift
fi
[[ $# -eq 1 && -e $1 ]] || usage
path=$(readlink -f "$1")

case $CACHE in
    *\?*) options="&" ;;
    *) options="?" ;;
esac
# Nix signs what it writes to a cache, which needs no rights in the store of this host.
options+="compression=zstd&write-nar-listing=true&secret-key=$SIGNING_KEY"
nix --extra-experimental-features nix-command copy --to "$CACHE$options" "$path"
if [ -z "$CHANNEL" ]; then
    echo "copied $path to the cache"
    exit
fi

run=${GITHUB_RUN_ID:+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/actions/runs/$GITHUB_RUN_ID}
release=$(jq --null-input --compact-output \
    --arg path "$path" --arg git_rev "${GITHUB_SHA-}" --arg run "$run" --arg author "${GITHUB_ACTOR-}" \
    '$ARGS.named | with_entries(select(.value != ""))')
# A fleet's URL may end in ?region=, which `aws` would take for a part of the key.
aws s3 cp - "${CHANNEL%%\?*}" <<<"$release"
echo "published $release"
