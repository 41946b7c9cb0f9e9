#!/usr/bin/env bash
# Copies the example into the repository that has Deployinator as a submodule, and prepares it for `terraform apply`.
# It overwrites nothing, so you can repeat it after a failure.
set -euo pipefail

example=deployinator/terraform/examples/nixos
key=${SIGNING_KEY:-$HOME/shop.key}

fail() {
    echo "error: $1" >&2
    exit 64
}

check_requirements() {
    local program octet='(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])'
    [[ $# == 1 && $1 =~ ^($octet\.){3}$octet/([12]?[0-9]|3[0-2])$ ]] ||
        fail "give the public IPv4 range from which you will reach the agents, as in: $example/init.sh 203.0.113.7/32"
    for program in aws git jq nix terraform; do
        command -v "$program" > /dev/null || fail "$program is not on the PATH"
    done
    [[ -e .git && -f $example/main.tf && $(git config --file .gitmodules --get-regexp path '^deployinator$') ]] ||
        fail "run this in the root of your repository, after \`git submodule add URL deployinator\`"
    [[ $(realpath -m "$key") != "$(pwd -P)"/* ]] ||
        fail "git could publish the signing key $key: set SIGNING_KEY to a file outside this repository"
    [[ ${AWS_REGION-} ]] || fail "set AWS_REGION to the fleet's region"
    [[ $(nix eval --expr 'builtins ? getFlake') == true ]] ||
        fail "add \"experimental-features = nix-command flakes\" to ~/.config/nix/nix.conf"
    nix_can_use_s3 ||
        fail "this Nix cannot sign in to S3, where the fleet's cache is. Debian's builds cannot: install one from https://nixos.org/download"
}

# Nix has no command that tells, so this reads its reaction to downloads that fail before they connect.
nix_can_use_s3() {
    local answer
    answer=$(try_download 's3://probe?scheme=none&endpoint=probe')
    # Newer versions always know s3://, but may send no credentials. Only they leave the scheme to curl, which refuses it.
    if [[ $answer == *"parsing S3 URI"* ]]; then
        answer=$(try_download 's3://probe/key?scheme=none&endpoint=probe')
    fi
    [[ $answer != *"not built with S3 support"* && $answer != *"built without AWS support"* ]]
}

try_download() {
    AWS_ACCESS_KEY_ID=none AWS_SECRET_ACCESS_KEY=none AWS_EC2_METADATA_DISABLED=true \
        nix store prefetch-file --debug --name probe --option download-attempts 1 "$1" 2>&1 || true
}

# Prints a file of the example, with its paths into Deployinator changed to the submodule.
relocate() {
    sed -e 's,source = "\.\./\.\./,source = "./deployinator/terraform/,' \
        -e 's,\.\./\.\./\.\./nixos,deployinator/nixos,' \
        -e 's,\./terraform/examples/nixos/app,./app,' \
        -e "s,\./terraform/examples/nixos/system,'./system?submodules=1'," \
        -e 's,uses: \./$,uses: ./deployinator,' "$1"
}

copy_example() {
    local file files pattern
    mapfile -t files < <(git -C "$example" ls-files -- . ':!init.sh' ':!README.md' ':!try-on-aws*')
    for file in "${files[@]}"; do
        [[ ! -e $file || $(relocate "$example/$file") == "$(< "$file")" ]] ||
            fail "$file exists, and differs from the example's. Nothing was changed. Use an empty repository"
    done
    # Unless an earlier run has begun to copy, these belong to another project.
    for file in app hello system terraform.tfvars; do
        [[ ! -e $file || -e ${files[0]} ]] || fail "$file exists. Nothing was changed. Use an empty repository"
    done

    for file in "${files[@]}"; do
        mkdir -p "$(dirname "$file")"
        [[ -e $file ]] || relocate "$example/$file" > "$file"
        [[ ! -x $example/$file ]] || chmod +x "$file"
    done

    [[ ! -s .gitignore || -z $(tail -c 1 .gitignore) ]] || echo >> .gitignore
    for pattern in .terraform/ '*.tfstate' '*.tfstate.*' /result; do
        grep -qsxF -e "$pattern" .gitignore || echo "$pattern" >> .gitignore
    done

    # A flake sees only the files that git tracks.
    git add --force -- .gitignore "${files[@]}"
}

# write_variables ADMIN RANGE
write_variables() {
    local secret public_key
    if [[ -e terraform.tfvars ]]; then
        echo "terraform.tfvars exists, and was kept: edit it to change the region or the range"
        return
    fi

    if [[ ! -e $key ]]; then
        secret=$(nix key generate-secret --key-name shop-1)
        (umask 077 && mkdir -p "$(dirname "$key")" && printf %s "$secret" > "$key")
    fi
    public_key=$(nix key convert-secret-to-public < "$key")
    echo "the signing key is $key: keep a copy, outside this repository"

    cat > terraform.tfvars << END
region         = "$AWS_REGION"
admin          = "$1"
operator_cidrs = ["$2"]
public_key     = "$public_key"
END
}

check_requirements "$@"
admin=$(aws sts get-caller-identity --query Arn --output text)
[[ $admin != *:root ]] || fail "the account's root user cannot be a fleet's admin: sign in as an IAM user or role"

copy_example
write_variables "$admin" "$1"
for flake in system hello app; do
    nix flake lock "./$flake"
    git add --force "$flake/flake.lock"
done
terraform init
echo "the example is ready; nothing was created on AWS"
