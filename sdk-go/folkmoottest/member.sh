# shellcheck shell=sh
# Runs one member for the fixtures of Python, Node, the JVM and Go. A Go module cannot embed a file from outside, so
# sdk-go/folkmoottest has a copy of testkit/member.sh. `make suite NAME=lint.go` compares the two.
#
# usage: sh member.sh BINARY
#
# Reads one request per line: start, stop, pause, resume, revoke LEASE or lose NAME. Responds with "ok ENDPOINT" or
# "error TEXT".
# The input ends when the test process does, also after SIGKILL. This script then kills the member and deletes its data.

binary=$1
endpoint=
member=
# The test's clients inherit the variable, so their names lie in this environment.
prefix=${FOLKMOOT_ENVIRONMENT:+.folkmoot/environments/$FOLKMOOT_ENVIRONMENT/}
# Settings and credentials for other stores must not apply to this one.
for name in $(env | sed -En 's/^((FOLKMOOT|ETCD|ETCDCTL)_[A-Z0-9_]*)=.*/\1/p'); do unset "$name"; done
folder=$(mktemp -d "${TMPDIR:-/tmp}/folkmoot-testing.XXXXXX") || exit
trap 'trap "" HUP INT PIPE TERM; stop; rm -rf "$folder"' EXIT
trap exit HUP INT PIPE TERM
mkfifo "$folder/log" || exit

fail() {
  error=$(printf %s "$1" | tr '\r\n' '  ')
  return 1
}

start() {
  [ -z "$member" ] || return 0
  command -v "$binary" >/dev/null ||
    fail "server not found, set FOLKMOOT_BINARY to the path of folkmoot binary=$binary" || return
  # With its own token, a client left over from an earlier store on this port detects another cluster.
  "$binary" serve --storage-engine memory --unsafe-no-fsync --data-dir "$folder/data" --log-format json \
    --listen-client-urls "http://${endpoint:-127.0.0.1:0}" ${endpoint:+"--advertise-client-urls=http://$endpoint"} \
    --listen-peer-urls http://127.0.0.1:0 --initial-cluster-token "$folder" >"$folder/log" 2>&1 &
  member=$!
  last=
  while read -r line <&3; do
    case $line in *'"serving client traffic'*)
      line=${line#*'"address":"'}
      endpoint=${line%%'"'*}
      # A full pipe would block the member.
      cat <&3 >/dev/null &
      return
      ;;
    esac
    last=$line
  done 3<"$folder/log"
  stop
  fail "member did not start: $last binary=$binary"
}

stop() {
  [ -z "$member" ] || kill -KILL "$member"
  wait
  member=
} 2>/dev/null

signal() {
  [ -n "$member" ] || fail 'store is stopped, start it first' || return
  kill "-$1" "$member" || fail 'member has exited'
}

pause() {
  signal STOP || return
  # The signal takes a moment to stop all threads, which could still answer a request. Only Linux shows that here.
  while grep -qs '^State:.[RSD]' "/proc/$member"/task/*/status; do sleep 0.01; done
}

# Runs a client command, and sets `output`.
client() {
  [ -n "$member" ] || fail 'store is stopped, start it first' || return
  output=$("$binary" --endpoints "$endpoint" --command-timeout 60s --dial-timeout 60s "$@" 2>&1 </dev/null) ||
    fail "${output#Error: }"
}

revoke() {
  client lease revoke "$(printf %x "$1")"
}

# Sets `lease` to that of the oldest key with a lease, unless it is set.
find_lease() {
  [ -z "$lease" ] || return 0
  client get --write-out fields --sort-by CREATE --order ASCEND "$@" || return
  lease=$(printf '%s\n' "$output" | sed -n 's/^"Lease" : \([1-9]\)/\1/p' | sed -n 1p)
}

lose() {
  lease=
  for key in ${prefix:+"$prefix$1"} "$1"; do
    # The runner of a job need not be its oldest replica.
    find_lease -- "$key" && find_lease -- "$key/runner" && find_lease --prefix -- "$key/" || return
  done
  [ -n "$lease" ] || fail "no session holds this name, wait until it is acquired name=$1" || return
  revoke "$lease"
}

while IFS= read -r request; do
  case $request in
    start) start ;;
    stop) stop ;;
    pause) pause ;;
    resume) signal CONT ;;
    'revoke '*) revoke "${request#* }" ;;
    'lose '*) lose "${request#* }" ;;
    *) fail "unknown request: $request" ;;
  esac && echo "ok $endpoint" || printf 'error %s\n' "$error"
done
