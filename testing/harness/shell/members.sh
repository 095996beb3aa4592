# shellcheck shell=bash
# Runs members of Folkmoot as child processes, for the tests that are written in bash.
#
# usage: source members.sh PATH-TO-FOLKMOOT
#
# The data and the log of a member are $work/NAME and $work/NAME.log. When the script exits, all its background jobs
# are killed, and $work is removed.

folkmoot=$(realpath "${1:?the path of the folkmoot binary}") || exit
work=$(mktemp -d) || exit
# The process id, the peer port and the client port of each member, by its name.
declare -A pids=() peer=() client=()

finish() {
  # Hide the shell's messages about the killed processes.
  exec 2>/dev/null
  # shellcheck disable=SC2046
  kill -9 $(jobs -pr) || true
  wait
  rm -rf "$work"
}
trap finish EXIT

# wait_for COMMAND...: retries the command until it succeeds, for 30 s at most.
wait_for() {
  for _ in $(seq 300); do
    "$@" >/dev/null 2>&1 && return 0
    sleep 0.1
  done
  return 1
}

# free_ports COUNT: prints free ports below the ephemeral range, so that no outgoing connection can take a member's port
# while the member restarts. Other tests use other ranges.
free_ports() {
  python3 - "$1" <<'PYTHON'
import random, socket, sys
found = set()
while len(found) < int(sys.argv[1]):
    port = random.randrange(30000, 31000)
    try:
        with socket.socket() as s:
            s.bind(("127.0.0.1", port))
    except OSError:
        continue
    found.add(port)
print(*found)
PYTHON
}

# choose_ports NAME...: chooses distinct ports for these members. Call it once, with all names.
choose_ports() {
  local name ports
  read -r -a ports <<<"$(free_ports $((2 * $#)))"
  for name in "$@"; do
    peer[$name]=${ports[0]}
    client[$name]=${ports[1]}
    ports=("${ports[@]:2}")
  done
}

# initial_cluster NAME...: prints the value of --initial-cluster for these members.
initial_cluster() {
  local name list=''
  for name in "$@"; do list+="${list:+,}$name=http://127.0.0.1:${peer[$name]}"; done
  echo "$list"
}

# endpoints NAME...: prints the client addresses of these members, separated by commas.
endpoints() {
  local name list=''
  for name in "$@"; do list+="${list:+,}127.0.0.1:${client[$name]}"; done
  echo "$list"
}

# start_member NAME INITIAL-CLUSTER new|existing [FLAG...]: starts a member on its existing data, and does not wait.
start_member() {
  local name=$1
  local client_url="http://127.0.0.1:${client[$name]}"
  local peer_url="http://127.0.0.1:${peer[$name]}"
  "$folkmoot" serve --name "$name" --data-dir "$work/$name" \
    --listen-client-urls "$client_url" --advertise-client-urls "$client_url" \
    --listen-peer-urls "$peer_url" --initial-advertise-peer-urls "$peer_url" \
    --initial-cluster "$2" --initial-cluster-state "$3" "${@:4}" >>"$work/$name.log" 2>&1 &
  pids[$name]=$!
}

# serves NAME: succeeds if the member serves a linearizable read.
serves() {
  # etcdctl accepts endpoints from a flag or from the environment, but not from both.
  ETCDCTL_API=3 ETCDCTL_ENDPOINTS=$(endpoints "$1") etcdctl get nothing
}

serves_or_has_exited() {
  ! kill -0 "${pids[$1]}" || serves "$1"
}

# wait_until_serving NAME...: waits until these members serve. If one does not, the script exits with its log.
wait_until_serving() {
  local name
  for name in "$@"; do
    if ! wait_for serves_or_has_exited "$name" || ! kill -0 "${pids[$name]}" 2>/dev/null; then
      cat "$work/$name.log" >&2
      echo "member does not serve name=$name" >&2
      exit 1
    fi
  done
}
