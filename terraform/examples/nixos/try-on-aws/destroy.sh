#!/usr/bin/env bash
# Destroys the fleet of one run of try-on-aws.sh, which copies this file into the run's folder. You can repeat it.
#
# It deletes Terraform's state only after AWS lists nothing of the fleet. Exit codes: 0 nothing remains, 2 something may.
# shellcheck disable=SC2154 # The file `settings` has the variables.
set -uo pipefail
trap '' INT TERM HUP PIPE
cd "$(dirname "$(readlink -f "$0")")" || exit 2

if [[ ! -d logs ]]; then
    echo "error: run the copy of this script that try-on-aws.sh named, in ~/.local/state/deployinator" >&2
    exit 64
fi

groups() { query 'AutoScalingGroups[].AutoScalingGroupName' autoscaling describe-auto-scaling-groups --auto-scaling-group-names "$name"; }
disks() { query 'Volumes[].VolumeId' ec2 describe-volumes --filters "Name=tag:Name,Values=$name" "Name=status,Values=$1"; }
networks() { query 'Vpcs[].VpcId' ec2 describe-vpcs --filters "Name=tag:Name,Values=$name"; }

# Terraform would wait for the termination hooks, which an agent can hold for 90 minutes.
delete_hosts() {
    local hook
    [[ $(groups) ]] || return 0
    echo "terminating the hosts"
    for hook in $(query 'LifecycleHooks[].LifecycleHookName' autoscaling describe-lifecycle-hooks --auto-scaling-group-name "$name"); do
        aws autoscaling delete-lifecycle-hook --auto-scaling-group-name "$name" --lifecycle-hook-name "$hook"
    done
    aws autoscaling delete-auto-scaling-group --auto-scaling-group-name "$name" --force-delete || return
    # Terraform cannot change a group that is being deleted.
    for _ in {1..60}; do
        [[ $(groups) ]] || return 0
        echo "waiting for the hosts to end"
        sleep 10
    done
}

# A load balancer takes minutes to create, so a Terraform that was killed has probably not recorded it.
delete_balancers() {
    local network arn
    for network in $(networks); do
        for arn in $(query "LoadBalancers[?VpcId=='$network'].LoadBalancerArn" elbv2 describe-load-balancers); do
            echo "deleting the load balancer"
            aws elbv2 delete-load-balancer --load-balancer-arn "$arn"
        done
    done
}

# The image decides whether a disk ends with its instance.
delete_disks() {
    local disk
    for disk in $(disks available); do
        aws ec2 delete-volume --volume-id "$disk"
    done
}

is_state_empty() {
    local state=repository/terraform.tfstate
    [[ ! -s $state ]] || jq --exit-status '[.resources[] | select(.mode == "managed") | .instances[]] == []' "$state" > /dev/null
}

# Terraform obeys Ctrl-C even if its parent ignores it, so it gets a session of its own. It also dies of a closed pipe.
destroy_state() {
    is_state_empty && return
    (cd repository && setsid --wait timeout --foreground --kill-after 5m 30m terraform destroy -auto-approve -no-color) < /dev/null 2>&1 |
        tee --output-error=warn-nopipe logs/terraform-destroy
}

# absent KIND COMMAND...
absent() {
    local found
    found=$("${@:2}") || { echo "cannot list the fleet's $1"; return 1; }
    [[ -z $found ]] || { echo "remaining $1: $found"; return 1; }
}

# The state may lack a resource, so this asks AWS too. A network that is gone has no balancer or address in it.
is_gone() {
    local code=0
    is_state_empty || { echo "Terraform's state still lists resources"; code=1; }
    absent "Auto Scaling group" groups || code=1
    absent instances query 'Reservations[].Instances[].InstanceId' ec2 describe-instances \
        --filters "Name=tag:deployinator:cluster,Values=$name" Name=instance-state-name,Values=pending,running,stopping,stopped || code=1
    absent disks disks creating,available,in-use || code=1
    absent VPC networks || code=1
    absent bucket query "Buckets[?starts_with(Name, '$name-')].Name" s3api list-buckets || code=1
    absent roles query "Roles[?starts_with(RoleName, '$name-')].RoleName" iam list-roles || code=1
    return "$code"
}

attempt() {
    local current
    current=$(current_account) || { echo "error: sign in to the account $account"; return 1; }
    [[ $current == "$account" ]] || { echo "error: the fleet is in the account $account, but you are signed in to another"; return 1; }
    delete_hosts
    delete_balancers
    destroy_state
    delete_disks
    is_gone
}

destroy() {
    # shellcheck source=/dev/null
    source ./settings || exit 2
    export AWS_REGION
    # shellcheck source=environment.sh
    source ./environment.sh || exit 2
    isolate_environment

    echo "destroying $name in $AWS_REGION; Ctrl-C is ignored"
    for number in 1 2 3; do
        # A killed Terraform's provider would keep the lock.
        attempt 9>&- && return
        ((number == 3)) || { echo "trying again in 30 s"; sleep 30; }
    done
    echo "error: $name in $AWS_REGION may still be billed. Correct the error above, or delete the remaining"
    echo "resources in AWS's console. Keep $PWD, and run: $PWD/destroy.sh"
    exit 2
}

if [[ -e billed ]]; then
    exec 9> lock
    flock --nonblock 9 || { echo "waiting for the end of an apply or destroy that is still running"; flock 9; } || exit 2
    [[ ! -e billed ]] || destroy
    rm -f billed
fi
rm -rf repository source builds config outputs.json signing.key
echo "nothing of $(basename "$PWD") remains on AWS"
exit 0
