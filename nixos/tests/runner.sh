# shellcheck shell=bash
# A fake of GitHub's runner, for runner.nix.
post() {
    answer=$(curl --silent --show-error --request POST --header "Authorization: Bearer $1" --write-out ' %{http_code}' "$GITHUB_API_URL$2")
    case $answer in
    *' 201') ;;
    *) echo "POST $2: $answer" >&2; exit 1 ;;
    esac
}

case $1 in
token) install --mode=666 "$2" "$STATE_DIRECTORY/token" ;;
configure)
    post "$(cat "$STATE_DIRECTORY/token")" "/orgs/${2##*/}/actions/runners/registration-token"
    post "${answer% *}" /actions/runner-registration
    rm "$STATE_DIRECTORY/token"
    echo "registered as $3"
    ;;
run)
    until curl --silent --fail --output job "$GITHUB_API_URL/job"; do sleep 1; done
    export GITHUB_SHA=1a2b GITHUB_ACTOR=ann GITHUB_SERVER_URL=https://github.com GITHUB_REPOSITORY=acme/web GITHUB_RUN_ID=7
    bash -e job
    ;;
esac
