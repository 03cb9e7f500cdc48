#!/bin/bash
# Runs the server as the Containerfile does, with runc: as process 1 and user 7379, without capabilities, under
# seccomp.json, and with the usual 8 MiB of locked memory. The image is this machine's /usr, read-only.
#
# Usage: oci.sh SERVER. Needs root, and the packages runc and jq.
set -euo pipefail

fail() { echo "FAILED: $*" >&2; exit 1; }
[ $# = 1 ] || fail "usage: $0 SERVER"
hash runc jq || fail "apt install runc jq"
package=$(dirname "$(dirname "$(realpath "$0")")")
server=$(realpath -e "$1")
bundle=$(mktemp -d /var/tmp/annulus-oci.XXXXXX)
name=annulus-trial-$$
trap 'runc delete --force "$name" 2>/dev/null; rm -rf --one-file-system "$bundle"' EXIT
cd "$bundle"

mkdir -p data rootfs/{usr,opt,etc/annulus,var/lib/annulus}
for directory in bin lib lib64; do ln -s "usr/$directory" "rootfs/$directory"; done
install -m 755 "$server" rootfs/opt/annulus
install -m 644 "$package/annulus.toml" rootfs/etc/annulus/
chmod -R a+rX rootfs
chown 7379:7379 data
runc spec
mv config.json default.json

# configure FILTER: writes config.json, with the profile as a filter of jq leaves it.
configure() {
    jq --slurpfile profile "$package/seccomp.json" --arg data "$bundle/data" '
        .process += {terminal: false, user: {uid: 7379, gid: 7379}, capabilities: {}, env: ["PATH=/opt:/usr/bin"]}
        | .process.args = ["annulus", "serve", "--config", "/etc/annulus/annulus.toml"]
        | .process.rlimits = [{type: "RLIMIT_MEMLOCK", hard: 8388608, soft: 8388608},
                              {type: "RLIMIT_NOFILE", hard: 16384, soft: 16384}]
        | .mounts += [{destination: "/usr", source: "/usr", options: ["rbind", "ro"]},
                      {destination: "/var/lib/annulus", source: $data, options: ["rbind"]}]
        | .linux.seccomp = ($profile[0] | '"$1"')' default.json >config.json
}

start() {
    runc run "$name" </dev/null >node.log 2>&1 &
    node=$!
    local end=$((SECONDS + 60))
    until grep -q '^ready' node.log; do
        if ! kill -0 $node 2>/dev/null || ((SECONDS > end)); then fail "the node does not start: $(cat node.log)"; fi
        sleep 0.1
    done
}

stop() {
    runc kill "$name" TERM
    wait $node || fail "after SIGTERM the node exits with $?: $(cat node.log)"
}

# ask COMMAND: prints the reply to a command, from inside the container.
ask() {
    # shellcheck disable=SC2016
    runc exec "$name" bash -c 'exec 3<>/dev/tcp/127.0.0.1/7379; printf "%s\r\nQUIT\r\n" "$1" >&3; cat <&3' - "$1"
}

echo "== under the default profile the node says that io_uring is forbidden"
configure 'del(.syscalls[0])'
if timeout 60 runc run "$name" </dev/null >node.log 2>&1; then fail "the node has started"; fi
grep -q 'FAIL *io_uring.*seccomp' node.log || fail "$(cat node.log)"

echo "== under seccomp.json it serves, takes a snapshot, stops at SIGTERM, and keeps its data"
configure .
start
runc exec "$name" grep -q '^Seccomp:.2' /proc/1/status || fail "the node has no seccomp filter"
[[ $(ask 'SET greeting hello') = +OK* ]] || fail "SET"
[[ $(ask 'EVAL "return 7" 0') = :7* ]] || fail "EVAL"
runc exec "$name" annulus admin snapshot /var/lib/annulus/kept >/dev/null
stop
start
[[ $(ask 'GET greeting') = *hello* ]] || fail "the key is lost"
stop
echo "the container has passed its trial"
