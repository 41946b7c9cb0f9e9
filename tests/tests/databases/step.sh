#!/bin/sh
# Usage: step NAME COMMAND...
# Records the start in a table, runs the command, and then waits while the file $GATES/NAME exists.
# The table is in another database than the notes, so a restore does not reset it.
set -eu
name=$1
shift

psql --quiet --dbname=postgres --command="
    INSERT INTO steps (name, clients)
    SELECT '$name', count(*) FROM pg_stat_activity WHERE application_name = 'notes'"
"$@"
if [ -e "$GATES/$name" ]; then
    echo "$DEPLOYINATOR_HOST" > "$GATES/$name.waiting"
    while [ -e "$GATES/$name" ]; do sleep 0.1; done
    rm "$GATES/$name.waiting"
fi
