#!/bin/bash
# The lines of the Containerfile, carried out without a container engine in a root where systemd does not run.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/common.sh"

line() { sed -n "s/^$1 //p" Containerfile; }

step "the Containerfile: COPY, RUN, and ENTRYPOINT with CMD as USER"
line COPY | xargs cp
says '^a node can run here' sh -c "$(line RUN)"
says Usage annulus-load --help
IFS=: read -r user group < <(line USER)
read -ra words < <(echo "$(line ENTRYPOINT) $(line CMD)" | tr -d '[]",')
setpriv --reuid "$user" --regid "$group" --clear-groups "${words[@]}" 2>node.log &
node=$!
soon '^OK$' redis-cli -p 7379 set greeting hello

step "a purge keeps the data of a node that was started by hand and still runs"
says 'still uses' dpkg --purge annulus
kill $node
wait $node
[ -f "$(line VOLUME)/node.meta" ]
