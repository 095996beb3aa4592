#!/usr/bin/env bash
# Types `make run` on a disposable machine of any system, installs what it asks for, and tries the member.
# It uses the default ports, so it's only meant for CI.
set -euo pipefail

log=$(mktemp)
if ! make setup 2>"$log"; then
  cat "$log" >&2
  install=$(sed -nE 's/^    (sudo )?((dnf|brew) install .*)/\2/p' "$log")
  sh -c "${install/dnf/dnf --assumeyes}"
fi

make build
# Job control gives make and the member a process group of their own.
set -m
make run &
make=$!
trap 'kill -- -$make' EXIT

for _ in {1..60}; do
  if target/debug/folkmoot put greeting hello; then break; fi
  sleep 1
done
[ "$(target/debug/folkmoot get greeting --print-value-only)" = hello ]
