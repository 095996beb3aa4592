#!/usr/bin/env bash
# Starts a Folkmoot server on free loopback ports with a fresh data directory, and runs the real clients against it:
# testing/compat/with-server.sh PATH-TO-FOLKMOOT
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
source "$here/../harness/shell/members.sh" "$@"

choose_ports default
start_member default "$(initial_cluster default)" new
wait_until_serving default

"$here/run.sh" "$(endpoints default)" || { tail -n 50 "$work/default.log" >&2; exit 1; }
