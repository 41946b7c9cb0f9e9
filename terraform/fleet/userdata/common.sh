# shellcheck shell=sh
# Shared by package.sh and nixos.sh. Plain shell: Terraform puts it in as it is.

say() { echo "deployinator: $*" >&2; }

# Whether a system release is kept or on trial.
is_released() {
    { echo /var/lib/deployinator; sed -n "s/.*state_dir\"* *= *[\"']\([^\"']*\).*/\1/p" "$DESTDIR"/etc/deployinator/*.toml; } 2> /dev/null |
        while read -r dir; do cat "$DESTDIR$dir/system/ledger.json"; done 2> /dev/null |
        grep -Eq '"(current|change)": *[^n ]'
}

# Any step could undo a system release, except a repair that switches to it.
is_repair=false
exit_if_released() {
    if $is_repair || ! is_released; then return 0; fi
    say "system releases manage this host; skipping the setup"
    exit 0
}

# Repeats a step until it succeeds. The step says why it did not.
persist() {
    pause=2
    until exit_if_released && "$@"; do
        say "tries again in $pause s"
        sleep "$pause"
        [ "$pause" -ge 60 ] || pause=$((pause * 2))
    done
}

# Writes its input to a file, which others see whole or not at all.
put() { mkdir -p "$(dirname "$1")" && cat > "$1.part" && mv -f "$1.part" "$1"; }

# shellcheck disable=SC2154 # The script that includes this sets it.
configure() {
    printf '%s\n' "$config" | put "$DESTDIR/etc/deployinator/20-fleet.toml" || { say "cannot write the configuration"; return 1; }
}

metadata() { curl --silent --fail --max-time 5 --noproxy '*' --header "x-aws-ec2-metadata-token: $token" "$imds/latest/meta-data/$1"; }
field() { printf '%s\n' "$keys" | sed -n "s/.*\"$1\" *: *\"\([^\"]*\)\".*/\1/p"; }

# Percent-encodes its input as S3 does before it checks a signature. Curl signs the path as it is given.
# Escapes that the input has already are kept.
escape() {
    for byte in $(od -An -v -to1); do
        character=$(printf %b "\\0$byte")
        case $byte:$character in
        [01]??:[A-Za-z0-9._~/-]) printf %s "$character" ;;
        *) printf %%%02X "0$byte" ;;
        esac
    done | sed 's/%25\([0-9A-Fa-f][0-9A-Fa-f]\)/%\1/g'
}

# Makes of s3://BUCKET/KEY, with ?region=REGION for a bucket elsewhere, where it is, and signs for it as this instance's role.
sign() {
    case $(curl --version) in 'curl 7.'[0-7]* | 'curl 7.8'[0-5]*)
        say "this system's curl is too old to sign for S3, which takes 7.86: offer $1 by https://"
        return 1 ;;
    esac
    imds=$AWS_EC2_METADATA_SERVICE_ENDPOINT
    [ -n "$imds" ] || imds=http://169.254.169.254
    token=$(curl --silent --fail --max-time 5 --noproxy '*' --request PUT --header 'x-aws-ec2-metadata-token-ttl-seconds: 300' "$imds/latest/api/token") || {
        say "no instance metadata at $imds: enable them; in a container, raise their hop limit to 2"
        return 1
    }
    { role=$(metadata iam/security-credentials/) && keys=$(metadata "iam/security-credentials/$role"); } || {
        say "this instance has no role: give it an instance profile whose role may s3:GetObject $1"
        return 1
    }
    region=$(printf '%s\n' "$1" | sed -n 's/.*[?&]region=\([^&]*\).*/\1/p')
    [ -n "$region" ] || region=$(metadata placement/region)
    endpoint=$AWS_ENDPOINT_URL
    [ -n "$endpoint" ] || endpoint=https://s3.$region.$(metadata services/domain)
    from=$endpoint/$(printf '%s\n' "$1" | sed 's,^s3://,,; s,?.*,,' | tr -d '\n' | escape)
    # By curl's standard input: other users see its arguments. The hash is that of a request without content.
    signed="aws-sigv4 = \"aws:amz:$region:s3\"
user = \"$(field AccessKeyId):$(field SecretAccessKey)\"
header = \"x-amz-security-token: $(field Token)\"
header = \"x-amz-content-sha256: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855\""
}

# fetch ADDRESS FILE
fetch() {
    from=$1 signed='' shown=$(printf '%s\n' "$1" | sed 's,?.*,,')
    case $1 in s3://*) sign "$1" || return 1 ;; esac
    say "fetches $shown"
    : > "$2"
    answer=$(printf '%s\n' "$signed" | curl --config - --silent --show-error --location --connect-timeout 10 \
        --speed-limit 1 --speed-time 30 --output "$2" --write-out '%{http_code}' "$from" 2> "$work/error")
    answer=$?:$answer
    error=$(head -n 1 "$work/error")
    code=$(head -c 2000 "$2" | tr -d '\0' | sed -n 's/.*<Code>\([^<]*\).*/\1/p')
    case $answer:$code in
    0:200:*) return 0 ;;
    *:SignatureDoesNotMatch) why="answered 403 $code: offer it by https:// if this stays so" ;;
    *:RequestTimeTooSkewed) why="the clock of this host is wrong, $(date -u): timedatectl set-ntp true" ;;
    0:403:*) why="answered 403 $code: let this host read it; in S3, its role needs s3:GetObject" ;;
    0:404:*) why="answered 404 $code: there is nothing at this address" ;;
    0:301:* | 0:400:AuthorizationHeaderMalformed) why="answered ${answer#0:} $code: set ?region= to the region of the bucket" ;;
    0:*) why="answered ${answer#0:} $code" ;;
    35:* | 60:*) why="$error; is the clock of this host right? $(date -u)" ;;
    *) why=$error ;;
    esac
    say "$shown: $why"
    return 1
}

# Starts a run for these inputs, after any other run has ended.
begin() {
    exit_if_released
    finished=$DESTDIR/etc/deployinator/.userdata
    wanted=$(printf '%s\n' "$@" | sha256sum)
    mkdir -p "$(dirname "$finished")" && exec 9>> "$finished"
    flock --nonblock 9 || { say "waits for the end of another run"; flock 9; }
    work=$(mktemp -d) && trap 'rm -rf "$work"' EXIT
}

# Whether an earlier run with the same inputs has finished. Later changes on the host must stay then.
is_finished() { [ "$(cat "$finished")" = "$wanted" ]; }
skip() { say "this host is set up already"; exit 0; }

finish() { sync; echo "$wanted" > "$finished"; say "this host is set up"; }

# Shows on the console why the host cannot join, for about ten minutes. The agent keeps trying by itself, so a failure here fails nothing.
report_join() {
    # Agents before 0.5.0 cannot tell.
    deployinatord check --help 2>&1 | grep -q -e --connect || return 0
    say "waits for this host to join its cluster"
    reported=''
    for _ in $(seq 60); do
        exit_if_released
        steps=$(deployinatord check --connect 2>&1) && { say "this host has joined its cluster"; return; }
        failed=$(printf '%s\n' "$steps" | grep -v '^ok:')
        [ "$failed" = "$reported" ] || printf '%s\n' "$failed" | sed 's/^/deployinator: /' >&2
        reported=$failed
        sleep 10
    done
    say "this host has not passed its checks: see the failed steps above, or run deployinatord check --connect"
}
