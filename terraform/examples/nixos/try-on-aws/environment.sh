# shellcheck shell=bash
# Shared by try-on-aws.sh and destroy.sh.

# Removes the variables that could lead Terraform, git or Deployinator to another state, repository or fleet.
isolate_environment() {
    local variable
    for variable in "${!TF_@}" "${!DEPLOYINATOR_@}" "${!GIT_@}" "${!GITHUB_@}" CDPATH; do
        case $variable in
        # These only say where Terraform finds its provider.
        TF_CLI_CONFIG_FILE | TF_PLUGIN_CACHE_DIR) ;;
        *) unset "$variable" ;;
        esac
    done
    export TF_INPUT=0 TF_IN_AUTOMATION=1
    export AWS_DEFAULT_REGION=$AWS_REGION AWS_PAGER='' AWS_CLI_AUTO_PROMPT=off
}

# query JMESPATH SERVICE OPERATION [ARGUMENT...]
query() { aws "${@:2}" --query "$1" --output text; }

current_account() { query Account sts get-caller-identity; }
