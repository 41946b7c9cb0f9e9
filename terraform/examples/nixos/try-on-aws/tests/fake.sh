#!/usr/bin/env bash
# Stands in for the program whose name it has. It keeps its files in $FAKE, and records each call there.
#
# A call that matches the pattern in the file `fail` fails, and one that matches `hold` waits while that file exists.
# With REAL_AWS and REAL_TERRAFORM, those two programs are the real ones, and talk to moto at $MOTO.
set -euo pipefail
program=$(basename "$0")
call="$program $*"
public_key=shop-1:mXLl3qtKrWNPKXhcWMUDLFUVHTJrSjBBlKLHSK3nkTo=

matches() { [[ -e $FAKE/$1 ]] && grep -qEf "$FAKE/$1" <<< "$call"; }
setting() { cat "$FAKE/$1" 2> /dev/null || echo "$2"; }
if_exists() { [[ ! -e $FAKE/$1 ]] || echo "$2"; }

fake_aws() {
    case $* in
    sts*Arn*) setting arn arn:aws:iam::123456789012:user/ann; return ;;
    service-quotas*L-1216C47A*) setting cpu-quota 32.0; return ;;
    service-quotas*) setting vpc-quota 5.0; return ;;
    'configure export-credentials'*)
        # As with the real command, the environment comes first.
        echo "export AWS_SESSION_TOKEN=${AWS_SESSION_TOKEN:-$(setting login token-0)}"
        [[ ! -e $FAKE/new-login-each-time ]] || echo "token-$$" > "$FAKE/login"
        return ;;
    esac
    [[ -z ${REAL_AWS-} ]] || exec "$REAL_AWS" --endpoint-url "$MOTO" "$@"

    case $* in
    --version) echo aws-cli/2.9.0 ;;
    sts*Account*) setting account 123456789012 ;;
    's3 cp'*) [[ $AWS_SESSION_TOKEN == "$(setting login token-0)" ]] && cat > "$FAKE/channel" ;;
    *describe-instances*json) setting instances '{"Reservations": []}' ;;
    *describe-vpcs*json) echo '{"Vpcs": [{}]}' ;;
    *describe-instances*) if_exists group $'i-1\ti-2\ti-3' ;;
    *describe-auto-scaling-groups*) if_exists group group ;;
    *delete-auto-scaling-group*) rm "$FAKE/group" ;;
    *describe-lifecycle-hooks*) echo deployinator ;;
    *describe-vpcs*) if_exists network vpc-1 ;;
    *describe-volumes*) if_exists lost-disk vol-1 ;;
    *get-console-output*) printf '\e[32mconsole\e[0m of %s\r\n' "$4" ;;
    esac
}

fake_terraform() {
    if [[ ${REAL_TERRAFORM-} ]]; then
        # As a proxy, moto also gets the requests for S3's per-account host names.
        HTTP_PROXY=$MOTO HTTPS_PROXY=$MOTO AWS_ENDPOINT_URL=http://aws.test exec "$REAL_TERRAFORM" "$@"
    fi
    case $1 in
    apply) touch "$FAKE/applied" ;;
    destroy) rm -f "$FAKE/network"; echo '{"resources": []}' > terraform.tfstate ;;
    output) jq -n --arg key "$public_key" '{url: "http://shop", agents: "ec2-public:fleet", tls: "aws:fleet", cache: "s3://cache",
        system_channel: "s3://cache/system", public_key: $key} | map_values({value: .})' ;;
    esac
}

fake_nix() {
    [[ $1 != --extra-experimental-features ]] || shift 2
    case $* in
    --version) echo 'nix (Nix) 2.26.0' ;;
    eval*) echo true ;;
    *prefetch-file*/key*) setting s3-with-key 'unexpected download'; return 1 ;;
    *prefetch-file*) setting s3 'error: bad S3 URI'; return 1 ;;
    'key generate-secret'*) echo shop-1:c2lnbmluZy1zZWNyZXQ ;;
    'key convert'*) echo "$public_key" ;;
    'flake lock'*) echo '{"nodes": {"nixpkgs": {"locked": {"rev": "1234abc"}}}}' > "$3/flake.lock" ;;
    build*--out-link*) ln -s "$FAKE" "$4" ;;
    build*) ln -s "$FAKE" result ;;
    copy*)
        # This many copies outlast their credentials.
        if (($(grep -c '^nix .* copy ' "$FAKE/calls") <= $(setting slow-copies 0))); then
            echo "token-$$" > "$FAKE/login"
        fi
        [[ $AWS_SESSION_TOKEN == "$(setting login token-0)" ]] || { echo ExpiredToken >&2; return 1; } ;;
    esac
}

fake_deployinator() {
    [[ $1 == --version || ! -e $XDG_CONFIG_HOME/deployinator ]] || echo "saved fleets" >> "$FAKE/leaks"
    case $* in
    *'status --output json') setting status '{"services": [{"hosts": [1, 2, 3]}]}' ;;
    *) echo "output of ${5-} ${7-}" ;;
    esac
}

# The scripts' pauses would only slow the tests down.
[[ $program != sleep ]] || exec /bin/sleep 0.1

echo "$call" >> "$FAKE/calls"
env | grep -F other-fleet >> "$FAKE/leaks" || true
if [[ $call == 'terraform apply'* && -z ${REAL_TERRAFORM-} ]]; then
    touch "$FAKE/group" "$FAKE/network"
    echo '{"resources": [{"mode": "managed", "type": "aws_lb_target_group", "instances": [{"attributes": {"arn": "web"}}]}]}' > terraform.tfstate
fi

if matches hold; then
    # Terraform, too, obeys signals that its parent ignores.
    # shellcheck disable=SC2016 # The inner shell expands these.
    env --default-signal bash -c 'echo $$ > "$FAKE/held"; while [[ -e $FAKE/hold ]]; do /bin/sleep 0.05; done' ||
        { echo "$call" >> "$FAKE/signalled"; exit 1; }
fi
if matches fail; then
    echo "planted failure of $program, for arn:aws:iam::123456789012:user/ann at 203.0.113.7 with ASIA0123456789ABCDEF," \
        "$AWS_SECRET_ACCESS_KEY, X-Amz-Security-Token=signed-token, https://ann:proxy-password@proxy and $(cat "$SIGNING_KEY" 2>&1)" >&2
    echo '      - user_data = "YWRtaW4tYXJu" -> null' >&2
    exit 1
fi

case $program in
curl) echo 'shop 1.0.0' ;;
smoke-test.sh) echo "passed in 1 s" ;;
*) "fake_$program" "$@" ;;
esac
