#!/usr/bin/env bash
# Tests the example's fleet under load: a good release, a bad release, and one terminated host.
# shellcheck disable=SC2016 # jq has variables too.
set -uo pipefail

usage() {
    cat <<'END'
usage: smoke-test.sh [OPTIONS]

  --nix-key FILE      sign the releases with this key; required unless you give --good and --bad
  --good PATH         a built release that is not running yet
  --bad PATH          a built release that fails its health check, and was never pushed
  --outputs FILE      read the result of `terraform output -json` from this file
  --deadline SECONDS  time limit for the whole test (default: 1800)
  --yes               do not ask

Exit codes: 0 passed, 1 failed, 5 refused, 64 invalid usage, 75 deadline exceeded.
END
}

here=$(dirname "$(readlink -f "$0")")
good='' bad='' nix_key='' outputs='' deadline=1800 confirmed=false
step=start step_began=0 loaders=()
# The example's drain_seconds. The load balancer follows a change of its targets within this time.
drain=15

misuse() {
    echo "error: $1; see --help" >&2
    exit 64
}

parse_arguments() {
    while (($#)); do
        case $1 in
        --help) usage; exit ;;
        --yes) confirmed=true; shift; continue ;;
        --nix-key) nix_key=${2-} ;;
        --good) good=${2-} ;;
        --bad) bad=${2-} ;;
        --outputs) outputs=${2-} ;;
        --deadline) deadline=${2-} ;;
        *) misuse "unknown argument $1" ;;
        esac
        [[ ${2-} ]] || misuse "$1 needs a value"
        shift 2
    done
    [[ $deadline =~ ^[1-9][0-9]*$ ]] || misuse "--deadline takes a number of seconds"
    [[ ${good:+given} == "${bad:+given}" ]] || misuse "give both --good and --bad, or neither"
    [[ $good || $nix_key ]] || misuse "give --nix-key, or releases that are signed already"
    [[ -z $nix_key || -r $nix_key ]] || misuse "--nix-key must name a readable file"
    $confirmed || [[ -t 0 ]] || misuse "there is no terminal to ask on, so pass --yes"
    local program programs=(aws curl deployinator jq timeout)
    [[ $good ]] || programs+=(nix)
    [[ $outputs ]] || programs+=(terraform)
    for program in "${programs[@]}"; do
        command -v "$program" > /dev/null || misuse "$program is not on the PATH"
    done
}

begin() { step=$1 step_began=$SECONDS; }
passed() { echo "ok: $step ($((SECONDS - step_began)) s): $1"; }
is_late() { ((SECONDS >= deadline)); }

# fail CAUSE FIX [EXIT-CODE]
fail() {
    local cause=$1 code=${3-1}
    if is_late; then cause="the deadline of $deadline s has passed: $cause" code=75; fi
    echo "failed: $step ($((SECONDS - step_began)) s): $cause"
    tail -n 30 "$work/log" | sed 's/^/    /'
    echo "  fix: $2"
    exit "$code"
}

# Runs a command within the deadline. Its errors go to the log, which `fail` shows.
run() { timeout --foreground --kill-after 5 "$((deadline > SECONDS ? deadline - SECONDS : 1))" "$@" < /dev/null 2> "$work/log"; }

# Ignores the user's saved fleets and variables, which could name another fleet.
cli() {
    run env -u DEPLOYINATOR_FLEET -u DEPLOYINATOR_OIDC DEPLOYINATOR_AGENTS="$agents" DEPLOYINATOR_TLS="$tls" \
        XDG_CONFIG_HOME="$work/config" deployinator "$@"
}

read_status() { cli status --output json > "$work/status"; }
status() { jq --raw-output "$@" "$work/status"; }
output() { jq --exit-status --raw-output --arg name "$1" '.[$name].value' "$work/outputs" 2> "$work/log"; }
request() { curl --silent --show-error --fail --max-time 10 "$@" "$url/"; }

# Prints the ids of the fleet's instances. Arguments are further filters.
instances() {
    run aws ec2 describe-instances --output text --query 'Reservations[].Instances[].[InstanceId]' \
        --filters "Name=tag:deployinator:cluster,Values=$cluster" Name=instance-state-name,Values=pending,running "$@" | sort
}

# Logs the blockers, the hosts that do not serve, and the consoles of instances that have not joined. It also works after the deadline.
diagnose() {
    local deadline=$((SECONDS + 30)) id report=$work/report
    cp "$work/log" "$report"
    read_status || echo '{"services": []}' > "$work/status"
    status '.services[] | .service as $service | (.holds[] | "\($service): \(.text); \(.ends_when)"),
        (.hosts[] | select(.availability != "in") | "\($service) on \(.host): \(.availability) \(.trouble)")' >> "$report"
    for id in $(instances); do
        status '.services[].hosts[].host' | grep -qx "$id" && continue
        echo "$id is not in the fleet's status; its console says:"
        run aws ec2 get-console-output --latest --output text --instance-id "$id" | grep -a 'deployinator: ' | tail -n 4
        cat "$work/log"
    done >> "$report"
    mv "$report" "$work/log"
}

# Whether both services serve on as many hosts as the fleet had at first, not counting the given one.
all_serve() {
    status --exit-status --argjson size "$size" --arg gone "${1-}" '.stale == null and all(.services[];
        all(.hosts[]; .host != $gone and .availability == "in") and (.hosts | length) >= $size)' > /dev/null
}

start_load() {
    local method
    : > "$work/answers"
    : > "$work/failures"
    for method in GET POST; do
        load "$method" &
        loaders+=($!)
    done
}

load() {
    local answer body=()
    [[ $1 == GET ]] || body=(--data smoke-test)
    while [[ -d $work && ! -e $work/stop ]] && ! is_late; do
        if answer=$(request "${body[@]}" 2>&1); then
            echo "$answer" >> "$work/answers"
        else
            echo "$(date +%T) $1 $url/: $answer" >> "$work/failures"
        fi
        sleep 0.05
    done
}

stop_load() {
    ((${#loaders[@]})) || return 0
    touch "$work/stop"
    wait "${loaders[@]}"
    rm "$work/stop"
    loaders=()
}

# Ends the load, and passes the step if no request failed. With a second argument, all answers must equal it.
end_load() {
    stop_load
    local answered failed
    answered=$(wc -l < "$work/answers") failed=$(wc -l < "$work/failures")
    cp "$work/failures" "$work/log"
    ((failed == 0 && answered > 0)) || fail "$failed of $((answered + failed)) requests failed" \
        "compare these times with \`deployinator events\`, which names the host that was changing"
    if (($# > 1)) && grep -vxF -e "$2" "$work/answers" | sort | uniq -c > "$work/log"; then
        fail "some answers were not \"$2\"" "find the host with \`deployinator status\` and \`deployinator secrets list\`"
    fi
    passed "$1; $answered requests, none failed"
}

push() { cli push "$1" ${nix_key:+"--nix-key=$nix_key"} --wait --until held --reason "smoke test" > "$work/pushed"; }

push_failed() {
    cat "$work/pushed" >> "$work/log"
    local result="exited with $2, not $3"
    if is_late; then result="has not finished"; fi
    diagnose
    fail "\`deployinator push $1\` $result" "follow the advice above; \`deployinator status\` shows a rollout that still runs"
}

check_fleet() {
    begin fleet
    if [[ $outputs ]]; then run cat -- "$outputs"; else run terraform -chdir="$here" output -json; fi > "$work/outputs" ||
        fail "cannot read Terraform's outputs" "apply the example first, or correct --outputs"
    { url=$(output url) && cluster=$(output cluster) && agents=$(output agents) && tls=$(output tls) && AWS_REGION=$(output region); } ||
        fail "these are not the outputs of the example" "apply the whole example first" 5
    export AWS_REGION AWS_DEFAULT_REGION=$AWS_REGION

    { hosts=$(instances) && marked=$(instances Name=tag:deployinator:example,Values=nixos); } ||
        fail "ec2:DescribeInstances failed" "sign in to AWS as the fleet's admin"
    [[ $hosts ]] || fail "ec2:DescribeInstances lists no instance of $cluster in $AWS_REGION" \
        "check the account, and run \`aws autoscaling describe-scaling-activities --auto-scaling-group-name $cluster\`"
    [[ $hosts == "$marked" ]] ||
        fail "$(grep -vxF -e "$marked" <<< "$hosts" | xargs): no tag deployinator:example=nixos" "run this test only on the example's fleet" 5
    size=$(wc -l <<< "$hosts")
    ((size >= 3)) || fail "the fleet has $size hosts" "set size to 3 or more, so that it can lose one" 5

    read_status || { diagnose; fail "no agent of $agents answers" "check that operator_cidrs has your address, and that you are the admin"; }
    status --exit-status --arg hosts "$hosts" '
        ([.services[].service] | sort) == ["web", "worker"] and [.services[].hosts[].host] - ($hosts | split("\n")) == []' > /dev/null ||
        fail "the agents of $agents have other hosts or services than the example" "run this test only on the example's fleet" 5
    all_serve || { diagnose; fail "not all $size hosts serve" "deploy a first release, and correct the hosts above"; }
    answer=$(request 2> "$work/log") || fail "GET $url/ failed" "check the targets with \`aws elbv2 describe-target-health\`"
    [[ $answer == "shop "* ]] || fail "$url/ is not the example's application" "run this test only on the example's fleet" 5
    passed "$size hosts of $cluster serve \"$answer\""
}

confirm() {
    $confirmed && return
    local reply asked=$SECONDS
    read -r -p "This deploys two releases to $cluster in $AWS_REGION, and terminates one of its hosts. Continue? [y/N] " reply
    [[ $reply == [yY] || $reply == yes ]] || exit 5
    deadline=$((deadline + SECONDS - asked))
}

# build PACKAGE VERSION
build() {
    run env SHOP_VERSION="$2" nix --extra-experimental-features 'nix-command flakes' build --impure --out-link "$work/$1" "$here/app#$1" ||
        fail "\`nix build\` failed" "build on x86-64 Linux, or give --good and --bad"
}

build_releases() {
    begin build
    # The versions are new each time: a release that runs needs no rollout, and one that has failed is quarantined.
    build default "1.0.1-$(date +%s)"
    build broken "1.0.2-$(date +%s)"
    good=$work/default bad=$work/broken
    passed "a good and a bad release"
}

deploy_good_release() {
    begin "good release"
    local before=$answer
    start_load
    push "$good" || push_failed "$good" $? 0
    # The load balancer's nodes may send the old release a few more requests.
    local took=$((SECONDS - step_began))
    sleep "$drain"
    answer=$(request 2> "$work/log") || fail "GET $url/ failed" "check the targets with \`aws elbv2 describe-target-health\`"
    [[ $answer != "$before" ]] || fail "$url/ still answers \"$answer\"" "give a --good release with another version"
    end_load "rolled out in $took s"
}

deploy_bad_release() {
    begin "bad release"
    start_load
    push "$bad"
    local code=$?
    ((code == 1)) || push_failed "$bad" "$code" 1
    { read_status && all_serve; } || { diagnose; fail "not all hosts serve after the rollback" "correct the hosts above"; }
    end_load "rolled back" "$answer"
}

replace_leader() {
    begin "terminated host"
    local leader
    leader=$(status .leader)
    grep -qxF -e "$leader" <<< "$hosts" || fail "the leader, $leader, was not in the fleet when the test began" "wait until no host is being replaced"
    start_load
    # Unlike ec2:TerminateInstances, this runs the lifecycle hook, during which the host drains.
    run aws autoscaling terminate-instance-in-auto-scaling-group --instance-id "$leader" --no-should-decrement-desired-capacity > /dev/null ||
        fail "autoscaling:TerminateInstanceInAutoScalingGroup failed for $leader" "allow your AWS user this call"
    until read_status && all_serve "$leader"; do
        if is_late; then
            diagnose
            fail "no serving host has replaced $leader" \
                "correct the hosts above, or run \`aws autoscaling describe-scaling-activities --auto-scaling-group-name $cluster\`"
        fi
        sleep 2
    done
    # Gives the new host its share of the requests.
    sleep "$drain"
    end_load "$(status '.services[0].hosts[].host' | grep -vxF -e "$hosts" | xargs) replaced the leader, $leader" "$answer"
}

parse_arguments "$@"
work=$(mktemp -d) || exit
trap 'stop_load; rm -rf "$work"' EXIT
: > "$work/log"

check_fleet
confirm
[[ $good ]] || build_releases
deploy_good_release
deploy_bad_release
replace_leader
echo "passed in $SECONDS s"
