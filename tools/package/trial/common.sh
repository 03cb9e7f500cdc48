# shellcheck shell=bash
# What both parts of the trial use. The parts purge the package, so they refuse to run outside the trial's root.
set -Eeuo pipefail
[ -f /trial/annulus.deb ] || { echo "run this through run.sh" >&2; exit 1; }
trap 'echo "FAILED: $0 line $LINENO: $BASH_COMMAND" >&2' ERR
export DEBIAN_FRONTEND=noninteractive
cd /trial

step() { echo "== $*"; }

# says PATTERN COMMAND...: the command succeeds, and a line of its output matches. The output stays in $said.
says() {
    if said=$("${@:2}" 2>&1) && grep -qE -- "$1" <<<"$said"; then return; fi
    printf '%s\n' "'${*:2}' failed or did not say '$1':" "$said" >&2
    return 1
}

# The same, with 30 seconds of patience.
soon() {
    local end=$((SECONDS + 30))
    while ((SECONDS < end)); do
        if says "$@" 2>/dev/null; then return; fi
        sleep 0.2
    done
    says "$@"
}

fails() { ! "$@"; }
