# shellcheck shell=bash disable=SC2154 # try-on-aws.sh sets the variables.
# The report of try-on-aws.sh. It is rewritten before each step, so that a killed script leaves one too.

started=$(date -u '+%F %T UTC')
signing_secret=''

# Removes colours and other control characters.
plain_text() { LC_ALL=C sed 's/\x1b\[[0-9;?=!]*[A-Za-z]//g' | LC_ALL=C tr -d '\000-\010\013-\037'; }

# No step prints a secret on purpose, but a program's error may quote one. This also hides who you are.
redact() {
    local text value
    text=$(LC_ALL=C sed -E \
        -e 's/\b(AKIA|ASIA|AROA|AIDA)[A-Z0-9]{12,}/[key id]/g' \
        -e 's/((secret_?access_?key|(session|security)[-_]?token|signature|password)"? *[=:] *"?)[^ "&]+/\1[secret]/gI' \
        -e 's/(user_data[a-z0-9_]* *= *)"[^"]*"/\1[omitted]/' \
        -e 's/:[0-9]{12}:/:[account]:/g' \
        -e 's,://[^/@ ]+:[^/@ ]+@,://[secret]@,g' \
        -e 's,(:user|:assumed-role|:federated-user)/[^ "]+,\1/[name],g')
    for value in "${signing_secret#*:}" "${AWS_SECRET_ACCESS_KEY-}" "${AWS_SESSION_TOKEN-}"; do
        [[ -z $value ]] || text=${text//"$value"/[secret]}
    done
    [[ -z $account ]] || text=${text//"$account"/[account]}
    [[ $range == */0 ]] || text=${text//"${range%/*}"/[address]}
    printf '%s\n' "${text//"$folder"/[folder]}"
}

print_report() {
    local index
    printf '%s\n' "Deployinator on AWS: $verdict" "fleet $name in $AWS_REGION, started $started" ""
    for index in "${!steps[@]}"; do
        printf '%-12s %6d s  %s\n' "${steps[index]}" "${times[index]}" "${results[index]}"
    done
    [[ -z $1 ]] || printf '%-12s %6s    %s\n' "$1" '' started

    for index in "${!steps[@]}"; do
        printf '\n=== %s: %s\n' "${steps[index]}" "${results[index]}"
        case ${steps[index]}:${results[index]} in
        diagnose:* | smoke_test:*) cat "logs/${steps[index]}" ;;
        *:ok) tail -n 40 "logs/${steps[index]}" ;;
        *) tail -n 500 "logs/${steps[index]}" ;;
        esac
    done
}

# write_report [NEXT-STEP]
write_report() {
    # destroy.sh deletes the key before the last report is written.
    [[ ! -r $SIGNING_KEY ]] || signing_secret=$(< "$SIGNING_KEY")
    print_report "${1-}" | plain_text | redact > report.part && mv report.part report.txt
}
