#!/usr/bin/env bash
# Stands in for `terraform`. Only `terraform test` can use a mock provider, so it does the apply.
set -euo pipefail
lab=$(dirname "$0")/..
PATH=${PATH#*"$(dirname "$0"):"}

[[ $1 != -chdir=* ]] || shift
case $* in
apply)
    cp "$lab/lab.tftest.hcl" .
    trap 'rm lab.tftest.hcl' EXIT
    terraform test -json -verbose > "$lab/terraform.log" || { grep '"@level":"error"' "$lab/terraform.log"; exit 1; }
    jq '.test_state // empty' "$lab/terraform.log" > "$lab/terraform.json"
    ;;
'output -json') jq .outputs "$lab/terraform.json" ;;
'output -raw '*) jq --join-output ".outputs.$3.value" "$lab/terraform.json" ;;
init) terraform init ;;
*) exit 64 ;;
esac
