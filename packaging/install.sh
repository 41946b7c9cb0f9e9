#!/bin/sh
# Installs Deployinator from the files of a release. The page is docs/install.md.
set -eu

# The release workflow fills this in, in the copy that it attaches.
RELEASE_URL=
USAGE="usage: install.sh [--url URL] [--prefix FOLDER] [--sha256 HEX]
  --url URL        the folder with SHA256SUMS and the tarballs
  --prefix FOLDER  default: /usr/local for root, otherwise ~/.local
  --sha256 HEX     the tarball's checksum, if you have it from another source"

# fail CODE MESSAGE
fail() {
    printf 'error: %s\n' "$2" >&2
    exit "$1"
}

read_options() {
    url=$RELEASE_URL pinned='' prefix=/usr/local
    [ "$(id -u)" = 0 ] || prefix=$HOME/.local
    while [ $# != 0 ]; do
        case $1 in
        -h | --help) echo "$USAGE" && exit ;;
        --url=* | --prefix=* | --sha256=*) option=${1%%=*} value=${1#*=} && shift ;;
        --url | --prefix | --sha256) option=$1 value=${2:-} && shift $(($# < 2 ? 1 : 2)) ;;
        *) fail 64 "unknown argument $1
$USAGE" ;;
        esac
        [ -n "$value" ] || fail 64 "$option needs a value"
        case $option in
        --url) url=${value%/} ;;
        --prefix) prefix=$value ;;
        --sha256) pinned=$(printf %s "$value" | tr A-F a-f) ;;
        esac
    done
    case $prefix in /*) ;; *) prefix=$PWD/$prefix ;; esac
}

check_url() {
    case $url in
    '') fail 64 "name the folder with the release's files: --url URL" ;;
    https://* | file://*) ;;
    http://*)
        # The checksums come from the same server, so over plain HTTP they do not show who sent the files.
        [ -n "$pinned" ] || fail 64 "http:// is not authenticated; use https://, or pass the tarball's checksum: --sha256 HEX"
        ;;
    *) fail 64 "--url must start with https://, http:// or file://" ;;
    esac
}

# Sets the platform, as in a tarball's name, and the program that computes checksums.
detect_platform() {
    case $(uname -s) in
    Linux) platform=$(uname -m) sha256=sha256sum needs='glibc 2.34 or later' ;;
    Darwin) platform=$(uname -m | sed s/arm64/aarch64/)-darwin sha256='shasum -a 256' needs='macOS 11 or later' ;;
    *) fail 69 "the packages are for Linux and macOS; build the CLI from source instead" ;;
    esac
}

download() {
    redirects='=https'
    [ -z "$pinned" ] || redirects='=https,http'
    progress=--silent
    [ ! -t 2 ] || progress=--progress-bar
    echo "downloading $1"
    curl "$progress" --show-error --fail --location --proto-redir "$redirects" --globoff --retry 3 --connect-timeout 10 \
        --output "$work/$1" --url "$url/$1" || fail 69 "cannot download $1; check --url and your network"
}

fetch_tarball() {
    download SHA256SUMS
    entry=$(tr -d '\r' < "$work/SHA256SUMS" | grep -E "^[0-9a-f]{64} [ *]deployinator-[0-9A-Za-z.+-]+-$platform\.tar\.gz$") ||
        fail 69 "SHA256SUMS lists no tarball for $platform; build from source instead"
    [ "$(echo "$entry" | grep -c '')" = 1 ] || fail 69 "SHA256SUMS lists several tarballs for $platform; keep one release in each folder"
    tarball=$(echo "$entry" | cut -c 67-)
    download "$tarball"
    found=$($sha256 < "$work/$tarball" | cut -c 1-64)
    for expected in "${entry%% *}" ${pinned:+"$pinned"}; do
        [ "$found" = "$expected" ] || fail 65 "the SHA-256 of $tarball is $found, not $expected; nothing was installed. Try again, or check the source"
    done
}

# Each file is renamed into place, because a running program cannot be overwritten.
install_files() {
    tar -xzf "$work/$tarball" -C "$staging" --strip-components=1 --no-same-owner ||
        fail 73 "cannot unpack $tarball in $prefix; nothing was installed. Check the free space"
    version=$("$staging/bin/deployinator" --version) ||
        fail 69 "the programs do not run on this machine, which needs $needs; nothing was installed. Build from source instead"
    (cd "$staging" && find . -type f) > "$work/files"
    while IFS= read -r file; do
        # The target is the folder: the mv of macOS has no -T, and would move a file into a folder of the same name.
        { mkdir -p "$prefix/${file%/*}" && mv -f "$staging/$file" "$prefix/${file%/*}/"; } ||
            fail 73 "cannot write $prefix/${file#./}; the installation is incomplete. Fix the cause, and run this again"
    done < "$work/files"
}

report() {
    echo "installed $version in $prefix/bin"
    on_path=$(command -v deployinator) || on_path=
    if [ -z "$on_path" ]; then
        echo "next: add $prefix/bin to your PATH"
    elif ! cmp -s "$on_path" "$prefix/bin/deployinator"; then
        echo "warning: your PATH finds $on_path first; remove it, or put $prefix/bin before it"
    fi
}

# Nothing runs before the last line, so a download of this script that is cut off does nothing.
main() {
    read_options "$@"
    check_url
    detect_platform
    for program in curl "${sha256%% *}" tar gzip; do
        command -v "$program" > /dev/null || fail 69 "$program is missing; install it first"
    done
    umask 022
    work='' staging=''
    trap 'rm -rf "$work" "$staging"' EXIT
    trap 'exit 130' INT TERM HUP
    work=$(mktemp -d)
    # In the prefix, because /tmp may be another file system, or forbid programs.
    { mkdir -p "$prefix" && staging=$(mktemp -d "$prefix/.deployinator.XXXXXX"); } ||
        fail 73 "cannot write to $prefix; use sudo, or choose another folder: --prefix FOLDER"
    fetch_tarball
    install_files
    report
}

main "$@"
