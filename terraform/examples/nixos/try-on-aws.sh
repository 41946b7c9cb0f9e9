#!/usr/bin/env bash
# Tells you whether the example works on your AWS account: it creates a fleet, tests it, and destroys it.
#
# This file runs the steps in order. Every exit, also one after a signal, leads through `finish`.
set -uo pipefail

usage() {
    cat <<'END'
usage: try-on-aws.sh [--yes] RANGE

Builds the NixOS example, states its cost and asks. Then it creates a fleet with a new name
in AWS_REGION, deploys to it, runs the smoke test, destroys the fleet, and writes a report.

  RANGE  the public IPv4 range of this machine, such as 203.0.113.7/32
  --yes  do not ask

Exit codes:
  0    everything worked, and was destroyed
  1    a step failed, and everything was destroyed
  2    resources may remain, and be billed: run the command that was printed
  5    a check or the build failed, or you declined; nothing was created
  64   invalid usage
  130  interrupted; nothing remains
END
}

here=$(dirname "$(readlink -f "$0")")
# shellcheck source=try-on-aws/environment.sh
source "$here/try-on-aws/environment.sh"
# shellcheck source=try-on-aws/steps.sh
source "$here/try-on-aws/steps.sh"
# shellcheck source=try-on-aws/report.sh
source "$here/try-on-aws/report.sh"

range='' confirmed=false account=''
# The step that is running, and the names, times and results of those that have ended.
step='' step_began=0 steps=() times=() results=()
verdict='unfinished: the script is still running, or was killed'
has_passed=false has_applied=false

misuse() {
    echo "error: $1; see --help" >&2
    exit 64
}

parse_arguments() {
    local argument
    for argument; do
        case $argument in
        --help) usage; exit ;;
        --yes) confirmed=true ;;
        -*) misuse "unknown option $argument" ;;
        *) [[ -z $range ]] || misuse "give only one range"; range=$argument ;;
        esac
    done
    local byte='(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])'
    [[ $range =~ ^($byte\.){3}$byte/(3[0-2]|[12]?[0-9])$ ]] ||
        misuse "give the public IPv4 range of this machine, such as 203.0.113.7/32"
    [[ ! $range =~ ^(10|127|169\.254|192\.168|172\.(1[6-9]|2[0-9]|3[01]))\. ]] ||
        misuse "$range is private, so the hosts would refuse this machine: give its address on the internet"
    [[ ${AWS_REGION-} ]] || misuse "set AWS_REGION to the region for the test"
    $confirmed || [[ -t 0 ]] || misuse "there is no terminal to ask on, so pass --yes"
}

# The folder is not temporary, because Terraform's state must survive a reboot.
create_folder() {
    local parent marker
    parent=$(realpath -m "${XDG_STATE_HOME:-$HOME/.local/state}/deployinator") || exit 5
    # The signing key's path becomes part of a URL.
    [[ $parent =~ ^[A-Za-z0-9._/-]+$ ]] || misuse "Nix cannot use $parent: set XDG_STATE_HOME to a folder with a plain name"
    for marker in "$parent"/try-*/billed; do
        [[ ! -e $marker ]] || echo "warning: another run may still be billed. Unless it is running, end it with: ${marker%/*}/destroy.sh"
    done

    name=try-$(od -An -N5 -tx1 /dev/urandom | tr -d ' \n')
    folder=$parent/$name
    repository=$folder/repository
    [[ $name == try-?????????? ]] && mkdir -p "$parent" && mkdir -m 700 "$folder" "$folder/logs" &&
        cp "$here"/try-on-aws/{destroy,environment}.sh "$folder/" && cd "$folder" || exit 5
    destroy_command=${AWS_PROFILE:+AWS_PROFILE=${AWS_PROFILE@Q} }$folder/destroy.sh
    export SIGNING_KEY=$folder/signing.key
}

# After a closed pipe or terminal, the script must still be able to clean up.
say() { printf '%s\n' "$@" 2> /dev/null || { exec > /dev/null 2>&1; interrupt "a closed output"; }; }

interrupt() {
    [[ $verdict == unfinished* ]] || return 0
    trap '' INT TERM HUP PIPE
    verdict="interrupted by $1${step:+ during the step $step}"
    exit 130
}

# Starts the function `step_NAME` in a process group of its own, which a Ctrl-C on the terminal does not reach.
start_step() {
    say "$1 ..."
    write_report "$1"
    set -m
    step=$1 step_began=$SECONDS
    (
        trap - INT TERM HUP PIPE
        # A program that asks on the terminal then fails, instead of being suspended.
        trap '' TTIN TTOU
        set -e
        "step_$1"
    ) < /dev/null > "logs/$1" 2>&1 &
    set +m
}

# await_step LIMIT-SECONDS
# Shows the step's progress until it ends, and stops it at the limit. An empty limit means none.
await_step() {
    local job=$! result=ok shown=$SECONDS
    while kill -0 "$job" 2> /dev/null; do
        if [[ $1 ]] && ((SECONDS - step_began >= $1)); then
            stop_job "$job"
            result=stopped
            break
        fi
        if ((SECONDS - shown >= 30)); then
            shown=$SECONDS
            say "  $((SECONDS - step_began)) s: $(tail -n 1 "logs/$step" | plain_text | cut -c 1-100)"
        fi
        sleep 0.1
    done
    if ! wait "$job" 2> /dev/null && [[ $result == ok ]]; then result=failed; fi
    end_step "$result"
}

stop_job() {
    kill -TERM -- "-$1"
    for _ in {1..50}; do
        kill -0 -- "-$1" || return 0
        sleep 0.1
    done
    kill -KILL -- "-$1"
} 2> /dev/null

end_step() {
    local log=logs/$step lines
    steps+=("$step") times+=($((SECONDS - step_began))) results+=("$1") step=''
    if [[ $1 == ok ]]; then lines=$(grep '^notice: ' "$log"); else lines=$(tail -n 20 "$log"); fi
    [[ -z $lines ]] || say "$(plain_text <<< "$lines" | sed 's/^/  /')"
    say "$1: ${steps[-1]} (${times[-1]} s)"
}

# run_step NAME [LIMIT-SECONDS]
run_step() {
    start_step "$1"
    await_step "${2-}"
    case ${results[-1]} in
    ok) return ;;
    stopped) verdict="failed: the step $1 did not end within $2 s" ;;
    *) verdict="failed in the step $1" ;;
    esac
    exit 1
}

confirm() {
    local reply
    say "
This creates the fleet $name in the account $account, in $AWS_REGION.
  Billed: three t3.small with 20 GB each, a fourth for some minutes, a public load balancer,
          six public IPv4 addresses, an S3 bucket, and traffic.
  Cost:   an estimated 15 US cents an hour, for half an hour, or up to three hours if steps hang.
The script destroys the fleet when it ends, also after a failure or Ctrl-C. If it is killed,
or this machine goes down, all of that is billed until you run:

  $destroy_command
"
    [[ -z ${AWS_SESSION_TOKEN-} ]] ||
        say "The credentials in AWS_SESSION_TOKEN are not renewed. If they expire first, sign in again and run that command."
    $confirmed && return
    read -r -p "Create it? [y/N] " reply
    [[ ${reply,,} == y || ${reply,,} == yes ]] && return
    verdict="declined"
    exit 5
}

finish() {
    local code=$?
    trap '' INT TERM HUP PIPE
    [[ $verdict != unfinished* ]] || verdict="failed: the script ended with $code"
    if $has_applied; then say "The fleet will now be destroyed. Ctrl-C cannot stop that."; fi

    if [[ $step == apply ]]; then
        # An interrupted Terraform can lose track of a resource that it has just requested.
        say "Terraform first finishes its apply, so that its state lists every resource."
        await_step ''
    elif [[ $step ]]; then
        await_step 0
    fi

    if $has_applied && ! $has_passed; then
        start_step diagnose
        await_step 300
    fi
    start_step destroy
    await_step ''
    conclude "$code"
}

# conclude EXIT-CODE
conclude() {
    local code=$1
    if [[ -e billed ]]; then
        verdict+="; RESOURCES MAY REMAIN"
        code=2
    elif $has_applied; then
        verdict+="; everything was destroyed"
        $has_passed || ((code == 130)) || code=1
    else
        verdict+="; nothing was created"
        ((code == 130)) || code=5
    fi

    say "" "$verdict"
    if write_report; then
        say "The report is $folder/report.txt."
        [[ $verdict == declined* ]] || say "Please send it to Deployinator's maintainers."
    else
        say "error: cannot write $folder/report.txt"
        ((code != 0)) || code=1
    fi
    if ((code == 2)); then
        say "The instances, disks, load balancer, addresses and bucket of $name in $AWS_REGION may still be billed." \
            "Keep $folder, correct the error above, and run:" "" "  $destroy_command"
    fi
    exit "$code"
}

parse_arguments "$@"
if [[ $(uname -sm) != 'Linux x86_64' ]]; then
    echo "error: the hosts' system must be built on x86-64 Linux, so run this script there" >&2
    exit 5
fi
isolate_environment
create_folder
trap finish EXIT
trap 'interrupt Ctrl-C' INT
trap 'interrupt SIGTERM' TERM
trap 'interrupt SIGHUP' HUP
trap 'interrupt "a closed output"' PIPE

run_step tools 60
run_step credentials 120
account=$(< account)
run_step quota 120
run_step prepare 1800
run_step plan 600
run_step build

confirm
# The build and the question may have outlasted a login.
run_step login 120
has_applied=true
run_step apply
run_step publish 3600
run_step boot 1200
run_step push 900
run_step smoke_test 1920
has_passed=true verdict=passed
