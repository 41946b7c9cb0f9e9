# shellcheck shell=bash disable=SC2154 # try-on-aws.sh sets the variables.
# The steps of try-on-aws.sh. Each runs in a subshell with `set -e`, and starts in the run's folder.
# Its output goes to a log, of which the user sees the lines that begin with "notice:", or the end after a failure.

fail() {
    echo "error: $1"
    exit 1
}

# The script enforces the time limits, so a loop must not outlive it.
pause() {
    sleep "$1"
    # `kill -0` would still succeed for a killed script that its parent has not reaped.
    [[ -e /proc/$$/exe ]] || exit
}

# The configuration folder is empty, so that no saved fleet applies.
cli() {
    XDG_CONFIG_HOME=$folder/config timeout --foreground "$1" "$folder/builds/cli/bin/deployinator" \
        --agent "$(output agents)" --tls "$(output tls)" "${@:2}"
}

output() { jq --exit-status --raw-output ".$1.value" "$folder/outputs.json"; }

step_tools() {
    local program kilobytes
    for program in aws curl flock git jq nix setsid tar terraform timeout; do
        command -v "$program" > /dev/null || fail "$program is not on the PATH"
    done
    uname -srm
    aws --version
    git --version
    nix --version
    terraform version
    git -C "$here" ls-files --error-unmatch init.sh > /dev/null || fail "run this script from a git clone of Deployinator"
    echo "Deployinator $(git -C "$here" describe --always --abbrev=12 --dirty)"

    kilobytes=$(awk '/^(Mem|Swap)Total:/ { sum += $2 } END { print sum }' /proc/meminfo)
    echo "$(nproc) cores, $((kilobytes / 1024)) MB of memory and swap"
    ((kilobytes >= 9000000)) || echo "notice: the build takes 9 GB of memory, which is more than this machine has"
}

step_credentials() {
    current_account > account || fail "AWS does not know you: sign in as an IAM user or role with administrator access"
    # publish.sh needs this command.
    aws configure export-credentials --format env > /dev/null || fail "cannot export your credentials: this needs the aws command 2.9 or later"
    printf 'name=%q account=%q AWS_REGION=%q\n' "$name" "$(< account)" "$AWS_REGION" > settings
}

step_login() {
    [[ $(current_account) == "$account" ]] ||
        fail "you are no longer signed in to the account $account. Sign in, and start again; Nix has kept the builds"
}

# check_quota SERVICE CODE DESCRIPTION USED NEEDED
check_quota() {
    local quota
    if ! quota=$(query Quota.Value service-quotas get-service-quota --service-code "$1" --quota-code "$2"); then
        echo "notice: cannot read your quota of $3; the test needs $5"
        return
    fi
    quota=${quota%.*}
    echo "$3: $4 of $quota are in use"
    (($4 + $5 <= quota)) || fail "the test needs $5 $3, but $4 of your $quota are in use in $AWS_REGION. Choose another region, or run:
aws service-quotas request-service-quota-increase --service-code $1 --quota-code $2 --desired-value $(($4 + $5))"
}

step_quota() {
    local cpus networks
    cpus=$(aws ec2 describe-instances --filters Name=instance-state-name,Values=pending,running --output json | jq '
        [.Reservations[].Instances[] | select(.InstanceLifecycle == null and (.InstanceType | test("^([acdhimrtz]|im|is)[0-9]")))
            | .CpuOptions | (.CoreCount // 1) * (.ThreadsPerCore // 1)] | add // 0')
    # Three hosts, and the one that replaces the terminated leader.
    check_quota ec2 L-1216C47A "vCPUs of on-demand standard instances" "$cpus" 8
    networks=$(aws ec2 describe-vpcs --output json | jq '.Vpcs | length')
    check_quota vpc L-F678F1CE VPCs "$networks" 1
}

# Makes a repository of Deployinator's tracked files, with your edits, but without Terraform's variables or state.
copy_sources() {
    local root
    root=$(git -C "$here" rev-parse --show-toplevel)
    git init --quiet source
    git -C "$root" ls-files -z -- ':!*.tfvars' ':!*.tfvars.json' ':!*.tfstate' |
        tar -C "$root" --null --files-from - --ignore-failed-read -c | tar -C source -x
    git -C source add --all --force
    git -C source -c user.name="$name" -c user.email="$name@localhost" -c commit.gpgSign=false -c core.hooksPath=/dev/null \
        commit --quiet --message "Sources of $name"
}

step_prepare() {
    copy_sources
    git init --quiet "$repository"
    cd "$repository" || exit
    git -c protocol.file.allow=always submodule --quiet add "$folder/source" deployinator

    # Terraform applies override files last, in the order of their names.
    cat > zz_override.tf << END
terraform {
  backend "local" {}
}

# In another account, Terraform would find no resource, and drop them all from its state.
provider "aws" {
  allowed_account_ids = ["$account"]
}
END
    deployinator/terraform/examples/nixos/init.sh "$range"
    echo "name           = \"$name\"" >> terraform.tfvars

    # The hosts allow no login, so only their consoles can bring the agents' logs into the report.
    git mv system/configuration.nix system/example.nix
    cat > system/configuration.nix << 'END'
arguments@{ modulesPath, pkgs, ... }:
{
  imports = [ (import ./example.nix arguments) ];
  systemd.services.deployinatord.serviceConfig.StandardError = "journal+console";
}
END
    git add system
    jq --raw-output '.nodes.nixpkgs.locked | "nixpkgs \(.rev // .narHash)"' system/flake.lock
}

# This finds a missing image or permission before the long build.
step_plan() {
    cd "$repository" || exit
    terraform plan -no-color
}

step_build() {
    cd "$repository" || exit
    echo "compiling the agent; allow an estimated hour"
    mkdir "$folder/builds"
    nix build --print-build-logs --out-link "$folder/builds/cli" './system?submodules=1#deployinator'
    nix build --print-build-logs --out-link "$folder/builds/system" './system?submodules=1'
    nix build --print-build-logs --out-link "$folder/builds/app" './app?submodules=1'
    "$folder/builds/cli/bin/deployinator" --version
}

step_apply() {
    cd "$repository" || exit
    touch "$folder/billed"
    sync "$folder"
    # Terraform goes on if the script is killed, so destroy.sh waits for this lock.
    flock --close "$folder/lock" timeout --foreground --kill-after 5m 30m terraform apply -auto-approve -no-color
    terraform output -json > "$folder/outputs.json"
}

step_publish() {
    "$repository/publish.sh" system
    "$repository/publish.sh" app
}

step_boot() {
    local status count
    while true; do
        if status=$(cli 60 status --output json) && count=$(jq '[.services[].hosts | length] | min // 0' <<< "$status"); then
            ((count < 3)) || return 0
        else
            count=0
            echo "$status"
        fi
        echo "$count of 3 hosts answer. If none ever does, check that $range has this machine's public address"
        pause 5
    done
}

step_push() {
    local url answer answered=0
    cli 0 push "$repository/result" --wait --until held --reason "first release"

    # A new load balancer's name and nodes lag behind its API, and the smoke test allows no failed request.
    url=$(output url)
    while ((answered < 15)); do
        if answer=$(curl --silent --show-error --fail --max-time 10 "$url/" 2>&1); then
            answered=$((answered + 1))
        else
            answered=0
        fi
        echo "GET $url/: $answer"
        pause 1
    done
}

step_smoke_test() {
    PATH=$folder/builds/cli/bin:$PATH "$repository/smoke-test.sh" --yes --outputs outputs.json --nix-key "$SIGNING_KEY"
}

# Prints a heading, and the output of a command that may fail.
show() {
    printf '\n--- %s\n' "$1"
    "${@:2}" 2>&1 || echo "(exit code $?)"
}

ask_aws() { timeout --foreground 30 aws "$@" --output text; }

console() {
    # AWS may have only an older copy for an instance that has ended.
    ask_aws ec2 get-console-output --instance-id "$1" --query Output --latest ||
        ask_aws ec2 get-console-output --instance-id "$1" --query Output
}

step_diagnose() {
    local id arn service filter=Name=tag:deployinator:cluster,Values=$name
    show "scaling activities" ask_aws autoscaling describe-scaling-activities --auto-scaling-group-name "$name" \
        --query 'Activities[].[StartTime,StatusCode,Description,StatusMessage,Cause]'
    show instances ask_aws ec2 describe-instances --filters "$filter" \
        --query 'Reservations[].Instances[].[InstanceId,State.Name,LaunchTime,ImageId,PrivateIpAddress,StateReason.Message]'
    for id in $(ask_aws ec2 describe-instances --filters "$filter" --query 'Reservations[].Instances[].InstanceId'); do
        show "console and agent's log of $id" console "$id"
    done
    for arn in $(jq --raw-output '.resources[] | select(.type == "aws_lb_target_group") | .instances[].attributes.arn' \
        "$repository/terraform.tfstate"); do
        show "target health" ask_aws elbv2 describe-target-health --target-group-arn "$arn"
    done

    [[ -s outputs.json ]] || return 0
    show status cli 30 status --all
    show events cli 30 events
    for service in web worker; do
        show "log of $service on each host" cli 30 logs --service "$service" --timestamps
    done
}

step_destroy() { ./destroy.sh; }
