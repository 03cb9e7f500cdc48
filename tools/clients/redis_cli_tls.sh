#!/usr/bin/env bash
# redis-cli and redis-benchmark, unmodified, against a cluster that requires TLS: a node is at $ANNULUS_PORT, and $ANNULUS_CACERT has
# issued the certificates.
#
# Run by `cargo xtask clients`. Every check prints what failed; the last line counts.
set -u
port=${ANNULUS_PORT:?}
tls=(--tls --cacert "${ANNULUS_CACERT:?}")
# shellcheck source=tools/clients/checks.sh
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

cli() { timeout 60 redis-cli -h 127.0.0.1 "$@" 2>&1; }

expect 'a plain client' '*this port needs TLS*' "$(cli -p "$port" ping)"
for key in a b c d e f; do
  expect "set $key, following MOVED" OK "$(cli "${tls[@]}" -c -p $((port + 1)) set "$key" "value $key")"
  expect "get $key" "value $key" "$(cli "${tls[@]}" -p "$port" get "$key")"
done
expect 'cluster check' '*All 16384 slots covered*' "$(cli "${tls[@]}" --cluster check "127.0.0.1:$((port + 1))")"
expect 'redis-benchmark' '*"GET",*' "$(timeout 60 redis-benchmark "${tls[@]}" -p "$port" -c 4 -n 500 -t get --csv 2>&1)"
expect 'a user' OK "$(cli "${tls[@]}" -p "$port" acl setuser shop on '>secret' '~a' +get)"
as_user=("${tls[@]}" -p "$port" --user shop --pass secret --no-auth-warning)
expect "the user's key" 'value a' "$(cli "${as_user[@]}" get a)"
expect 'a foreign key' 'NOPERM*' "$(cli "${as_user[@]}" get b)"

echo "$passed passed, $failed failed"
[[ $failed == 0 && $passed != 0 ]]
