#!/bin/sh
# The Debian package's postrm has a copy of these functions, because it runs after the package's files are gone.

# Removes files and folders of any depth. Follows no link. Keeps mount points with their content, and passes each to
# `keep`. The device numbers that `find -xdev` and `rm --one-file-system` compare would not reveal a bind mount.
remove_tree() (
    newline='
'
    mounts=$newline$(printf %b "$(cut -d' ' -f5 /proc/self/mountinfo | sed 's/\\/\\0/g')")$newline
    # Without that list, any folder could be a mount point.
    [ -r /proc/self/mountinfo ] || { keep "$*" && exit; }
    for path; do
        [ -e "$path" ] || [ -L "$path" ] || continue
        path=$(readlink -f -- "${path%/*}")/${path##*/}
        case $mounts in
            *"$newline$path$newline"*) keep "$path" ;;
            *"$newline$path/"*) remove_content "$path" ;;
            *) rm -rf -- "$path" ;;
        esac
    done
)

# remove_content FOLDER [NAME...]: removes all entries except the named ones.
remove_content() (
    folder=$1
    shift
    for entry in "$folder"/* "$folder"/.[!.]* "$folder"/..?*; do
        for name; do [ "${entry##*/}" != "$name" ] || continue 2; done
        remove_tree "$entry"
    done
)
