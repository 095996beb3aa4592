#!/usr/bin/env bash
# Runs the real etcdctl against a cluster of Folkmoot members on free loopback ports and fresh data
# directories: testing/compat/cluster.sh PATH-TO-FOLKMOOT
#
# The last line says "N passed, N failed"; the exit status is non-zero if anything failed.
set -u -o pipefail
source "$(dirname "$0")/../harness/shell/members.sh" "$@"
export ETCDCTL_API=3

passed=0
failed=0
ok() {
  echo "ok $1"
  passed=$((passed + 1))
}
bad() {
  echo "FAILED $1: $2"
  failed=$((failed + 1))
}
# expect NAME WANTED GOT
expect() { if [ "$2" = "$3" ]; then ok "$1"; else bad "$1" "expected $(printf %q "$2") got $(printf %q "$3")"; fi; }
# expect_match NAME REGEX GOT
expect_match() { if grep -qE -- "$2" <<<"$3"; then ok "$1"; else bad "$1" "expected something like $2, got $(printf %q "$3")"; fi; }

# start NAME INITIAL-CLUSTER new|existing
start() { start_member "$@" --election-timeout 2500; }
# catch_up NAME...: waits until these members have applied all acknowledged changes.
catch_up() { local name; for name in "$@"; do wait_for serves "$name"; done; }
# id_of NAME: prints the hexadecimal id of a member.
id_of() { etcdctl member list | grep ", $1, " | cut -d, -f1; }
# leader: prints the name of the leader.
leader() {
  local name
  for name in "${!pids[@]}"; do
    ETCDCTL_ENDPOINTS=$(endpoints "$name") etcdctl endpoint status 2>/dev/null | grep -q ', true, ' && echo "$name" && return
  done
  return 1
}

choose_ports a b c d
initial=$(initial_cluster a b c)
for name in a b c; do start "$name" "$initial" new; done
wait_until_serving a b c
export ETCDCTL_ENDPOINTS
ETCDCTL_ENDPOINTS=$(endpoints a b c)

catch_up a b c
expect "member list" "3" "$(etcdctl member list | grep -c ', started, .*, false$')"
expect_match "member list names a peer URL" "started, a, http://127.0.0.1:${peer[a]}, http://127.0.0.1:${client[a]}, false" "$(etcdctl member list)"
expect "endpoint health of all" "3" "$(etcdctl endpoint health --cluster 2>&1 | grep -c 'is healthy')"
expect "endpoint status of all" "3" "$(ETCDCTL_ENDPOINTS=$(endpoints b) etcdctl endpoint status --cluster | wc -l)"
expect "one leader" "1" "$(etcdctl endpoint status | grep -c ', true, ')"
expect "put at one member" "OK" "$(ETCDCTL_ENDPOINTS=$(endpoints a) etcdctl put k v1)"
expect "get at another" "v1" "$(ETCDCTL_ENDPOINTS=$(endpoints c) etcdctl get k --print-value-only)"
hashes() { etcdctl endpoint hashkv --cluster | cut -d, -f2 | sort -u | wc -l; }
catch_up a b c
expect "equal hashes" "1" "$(hashes)"

old=$(leader)
for other in a b c; do [ "$other" = "$old" ] || break; done
# etcdctl finds the leader among its endpoints.
# etcdctl 3.4.13 reports a conflict if this command gets its endpoints from the variable.
move_leader() { env -u ETCDCTL_ENDPOINTS etcdctl --endpoints "$1" move-leader "$2" 2>&1; }
expect_match "move-leader" "Leadership transferred from $(id_of "$old") to $(id_of "$other")" "$(move_leader "$ETCDCTL_ENDPOINTS" "$(id_of "$other")")"
expect "the new leader" "$other" "$(leader)"
expect_match "move-leader without the leader among the endpoints" "no leader endpoint" "$(move_leader "$(endpoints "$old")" "$(id_of "$old")")"

# A lock must survive the loss of the leader, while a second client waits for it.
now=$(leader)
third=''
for name in a b c; do [ "$name" = "$now" ] || third="$third $name"; done
# shellcheck disable=SC2086
without_leader=$(endpoints $third)
ETCDCTL_ENDPOINTS=$without_leader etcdctl lock l --ttl 20 >"$work/first" 2>&1 &
first=$!
wait_for grep -q 'l/' "$work/first"
ETCDCTL_ENDPOINTS=$without_leader etcdctl lock l --ttl 20 >"$work/second" 2>&1 &
waits() { [ "$(ETCDCTL_ENDPOINTS=$without_leader etcdctl get l/ --prefix --keys-only | grep -c .)" = 2 ]; }
wait_for waits
{ kill -9 "${pids[$now]}" && wait "${pids[$now]}"; } 2>/dev/null
expect "a write after the loss of the leader" "OK" "$(ETCDCTL_ENDPOINTS=$without_leader etcdctl put k v2 --command-timeout=60s)"
# Longer than the TTL of the lock: its lease survives only if the new leader accepts the keepalives.
sleep 23
if kill -0 "$first" 2>/dev/null && [ -z "$(cat "$work/second")" ]; then ok "the lock is still held"; else bad "the lock is still held" "$(cat "$work/first" "$work/second")"; fi
kill -INT "$first"
if wait_for grep -q 'l/' "$work/second"; then ok "the next client acquires a released lock"; else bad "the next client acquires a released lock" "the waiting client did not acquire the lock"; fi
start "$now" "$initial" new
wait_for serves "$now"
expect "a restarted member receives the writes that it missed" "v2" "$(ETCDCTL_ENDPOINTS=$(endpoints "$now") etcdctl get k --print-value-only)"

# A learner joins and is promoted, then another member is removed. The cluster accepts such changes only after the
# members have been connected for 5 s.
peer_url="http://127.0.0.1:${peer[d]}"
add() { etcdctl member add d --learner --peer-urls="$peer_url" >"$work/add" 2>&1; }
wait_for add
catch_up a b c
expect_match "member add" "Member +[0-9a-f]+ added to cluster +[0-9a-f]+" "$(cat "$work/add")"
expect_match "member add prints the variables for the start" "ETCD_INITIAL_CLUSTER_STATE=\"existing\"" "$(cat "$work/add")"
expect_match "an unstarted learner" "unstarted, , $peer_url, , true" "$(etcdctl member list)"
d=$(etcdctl member list | grep "$peer_url" | cut -d, -f1)
expect_match "promote too early" "can only promote a learner member which is in sync with leader" "$(etcdctl member promote "$d" 2>&1)"
start d "$(grep '^ETCD_INITIAL_CLUSTER=' "$work/add" | cut -d'"' -f2)" existing
serves_itself() { ETCDCTL_ENDPOINTS=$(endpoints d) etcdctl get k --consistency=s --print-value-only | grep -q v2; }
if wait_for serves_itself; then ok "the learner has the old keys"; else bad "the learner has the old keys" "$(tail -3 "$work/d.log")"; fi
expect_match "a learner rejects linearizable reads" "rpc not supported for learner" "$(ETCDCTL_ENDPOINTS=$(endpoints d) etcdctl get k 2>&1)"
promote() { etcdctl member promote "$d"; }
if wait_for promote; then ok "member promote"; else bad "member promote" "$(promote 2>&1)"; fi
catch_up d
expect "get at the promoted member" "v2" "$(ETCDCTL_ENDPOINTS=$(endpoints d) etcdctl get k --print-value-only)"
gone=$(leader)
ETCDCTL_ENDPOINTS=$(endpoints a b c d)
# As in etcd, the removal is rejected as unhealthy until enough of the other members have been connected for 5 s.
gone_id=$(id_of "$gone")
remove() { etcdctl member remove "$gone_id" >"$work/remove" 2>&1; }
wait_for remove
expect_match "member remove of the leader" "Member +$gone_id removed from cluster" "$(cat "$work/remove")"
ended() { ! kill -0 "${pids[$gone]}"; }
if wait_for ended && wait "${pids[$gone]}"; then ok "the removed member exits with status 0"; else bad "the removed member exits with status 0" "$(tail -3 "$work/$gone.log")"; fi
unset "pids[$gone]"
left=()
for name in a b c d; do [ "$name" = "$gone" ] || left+=("$name"); done
ETCDCTL_ENDPOINTS=$(endpoints "${left[@]}")
catch_up "${left[@]}"
expect "remaining members" "3" "$(etcdctl member list | grep -c ', started, ')"
expect "put after the removal" "OK" "$(etcdctl put k v3)"
same() { [ "$(hashes)" = 1 ]; }
if wait_for same; then ok "equal hashes in the end"; else bad "equal hashes in the end" "$(etcdctl endpoint hashkv --cluster)"; fi

echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ]
