#!/usr/bin/env bash
# Stands in front of the lab's `aws` and `terraform`, for the calls of try-on-aws.sh that those cannot answer.
set -euo pipefail
lab=$(realpath "$(dirname "$0")/..")
program=$(basename "$0")

case "$program $*" in
'aws service-quotas '*) echo 32.0 ;;
'aws ec2 describe-vpcs --output json') echo '{"Vpcs": []}' ;;
# destroy.sh looks for resources with these.
aws*describe-auto-scaling-groups* | aws*describe-vpcs* | aws*describe-volumes* | aws*list-buckets* | aws*list-roles*) ;;
aws*describe-instances*) [[ -e $lab/destroyed ]] || exec "$lab/bin/aws" "$@" ;;
'terraform version' | 'terraform plan '*) ;;
'terraform apply '*)
    # The mock of the builder must have the key that this run has made.
    sed -i "s,^ *public_key .*,$(grep ^public_key terraform.tfvars)," "$lab/lab.tftest.hcl"
    "$lab/bin/terraform" apply
    echo '{"resources": [{"mode": "managed", "instances": [{}]}]}' > terraform.tfstate
    touch "$lab/applied"
    ;;
'terraform destroy '*)
    echo '{"resources": []}' > terraform.tfstate
    touch "$lab/destroyed"
    ;;
*) exec "$lab/bin/$program" "$@" ;;
esac
