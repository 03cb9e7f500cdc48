#!/bin/bash
# Tries the package on a clean Debian: `cargo xtask package --try`, or `run.sh PACKAGE DIRECTORY`.
#
# Needs root, debootstrap and systemd-nspawn (package systemd-container). DIRECTORY keeps the clean root file system for
# the next trial. Each part runs in a copy of it, with its own mounts, processes and loopback network, which end with it.
set -euo pipefail

fail() { echo "FAILED: $*" >&2; exit 1; }
[ $# = 2 ] || fail "usage: $0 PACKAGE DIRECTORY"
[ "$(id -u)" = 0 ] || fail "the trial needs root: sudo $0 $*"
hash debootstrap systemd-nspawn || fail "apt install debootstrap systemd-container"
here=$(dirname "$(realpath "$0")")
package=$(realpath -e "$1")
mkdir -p "$2"
directory=$(realpath "$2")
clean=$directory/clean
copy=$directory/copy
exec 9>"$directory/lock"
flock --nonblock 9 || fail "another trial uses $directory"

delete() {
    if grep -qF " $1" /proc/self/mounts; then fail "something is still mounted in $1"; fi
    rm -rf --one-file-system "$1"
}

fresh_copy() {
    delete "$copy"
    cp -a --reflink=auto "$clean" "$copy"
    mkdir "$copy/trial"
    cp "$here"/*.sh "$here/../Containerfile" "$copy/trial/"
    cp "$package" "$copy/trial/annulus.deb"
}

enter() {
    timeout --kill-after 30 500 systemd-nspawn --quiet --directory "$copy" --private-network --register=no --keep-unit \
        --link-journal=no "$@" </dev/null
}

if [ ! -d "$clean" ]; then
    delete "$clean.new"
    # This machine's release, because the programs were linked with its C library.
    release=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    unshare --mount debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,redis-tools,openssl \
        "$release" "$clean.new"
    mv "$clean.new" "$clean"
fi
trap 'delete "$copy"' EXIT

fresh_copy
cat >"$copy/etc/systemd/system/trial.service" <<END
[Unit]
Wants=dbus.service
After=dbus.service
SuccessAction=poweroff
FailureAction=poweroff
[Service]
Type=exec
ExecStart=/trial/service.sh
StandardOutput=append:/trial/log
END
enter --boot -- --unit=trial.service >"$directory/console.log" 2>&1 || true
cat "$copy/trial/log" || fail "systemd did not boot: see $directory/console.log"
[ -e "$copy/trial/passed" ] || fail "the trial under systemd"

fresh_copy
enter --console=pipe --as-pid2 /trial/container.sh
echo "the package has passed its trial"
