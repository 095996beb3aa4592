# shellcheck shell=bash disable=SC2034
# Paths and functions for the commands in suites.toml. The runner sources this file in the root of the repository.

absolute() { if [[ $1 == /* ]]; then echo "$1"; else echo "$PWD/$1"; fi; }

# The makefiles build into these folders.
TARGET=$(absolute "${CARGO_TARGET_DIR:-target}")
if [ "${RELEASE:-}" = 1 ]; then
  PROFILE=release BIN=$TARGET/release
else
  PROFILE=dev BIN=$TARGET/debug
fi
MUTANTS=$TARGET/mutants/${BIN##*/}
GO_BIN=$TARGET/go/bin
SDK_PYTHON=$TARGET/python/bin/python
E2E_ENV=$TARGET/discovery
CONSUL=$E2E_ENV/consul/bin/consul
JVM=$TARGET/jvm
LIBRARY=$TARGET/debug/libfolkmoot_ffi.so
SYSTEM=$(uname -s)
if [ "$SYSTEM" = Darwin ]; then LIBRARY=${LIBRARY%.so}.dylib; fi
CORES=$(getconf _NPROCESSORS_ONLN)
if [ "$SYSTEM" = Linux ]; then CORES=$(nproc); fi

# The server under test, and the first seed of all random tests.
FOLKMOOT=$(absolute "${FOLKMOOT:-$BIN/folkmoot}")
START=${START:-1}
export PROPTEST_RNG_SEED=$START

# A test must never reach the cluster of a developer's current context.
export FOLKMOOT_CONTEXTS_FILE=/dev/null
export COMPAT_CACHE=${COMPAT_CACHE:-$TARGET/compat}

# These flags must select the same packages as ALL in the Makefile, or cargo would compile crates again.
WORKSPACE=(--locked --workspace --exclude folkmoot-proto-gen --exclude folkmoot-bindgen)
if [ "$SYSTEM" != Linux ]; then WORKSPACE+=(--exclude folkmoot-chaos --exclude folkmoot-bench); fi
JAVA_FLAGS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'

# The Rust tests of the second tier: those of the test tools themselves, and those that take a minute on two cores.
SLOW_UNIT_TESTS='(package(/^folkmoot-(bench|chaos|checkers|sim)$/) | binary(server) & test(/^space::/)
  | test(/token_that_has_ended_never_works_again|every_prefix_selects_the_command|the_page_of_a_command_only_refers/)
  | test(/a_tenant_within_an_equal_share_loses_nothing|callers_see_no_change_while_any_worker_is_up/))'
SLOW_DEADLINE_TESTS='test(/sequences_of_recoveries|full_disk::the_documented_steps|a_blocked_runtime_is/)'

# These read /proc, mount a tmpfs, listen on further loopback addresses or run util-linux's programs.
LINUX_TESTS='(test(/full_disk|^greedy::|^metrics::|^children::|into_a_mount_point/)
  | test(/common_etcd_command_lines|a_priority_change_affects_only|the_clock_counts_from_boot/))'

# The Go tests and shared scenarios that run in the second tier, because they wait for real health checks or drains.
SLOW_GO_TESTS='WorkThatIgnoresItsContextIsReplaced|^TestExample'
SLOW_SCENARIOS='registry/a-frozen-worker-leaves-no-gap|election/an-unhealthy-leader-resigns'

# Filters for the Rust tests that only run nightly.
DIFFERENTIAL_CONTROLS='binary_id(folkmoot-differential::against_etcd)'
LARGE_TESTS='(test(with_ten_thousand_waiters) | test(one_report_after_a_long_outage) | test(a_tenth_of_many_readers))'

# Rounds up, so that a small number of seeds leaves no profile without one.
divide() { echo $((($1 + $2 - 1) / $2)); }

newest_etcd() { scripts/setup which-etcd; }
old_etcd() { scripts/setup which-etcd old; }

# Each of these runs a command with more variables. They combine, as in `with_binary with_node npm test`.
with_binary() { FOLKMOOT_BINARY=$FOLKMOOT "$@"; }
with_library() { FOLKMOOT_LIBRARY=$LIBRARY "$@"; }
with_python() { VIRTUAL_ENV=$TARGET/python PATH=$TARGET/python/bin:$PATH "$@"; }
with_node() { PATH=$TARGET/node/node_modules/.bin:$PATH "$@"; }
with_maven() { MAVEN_OPTS="$JAVA_FLAGS -Dmaven.repo.local=$TARGET/maven" "$@"; }
without_cgo() { CGO_ENABLED=0 GOFLAGS='-trimpath -buildvcs=false' "$@"; }

cargo_test() { cargo test --profile $PROFILE "${WORKSPACE[@]}" "$@"; }
nextest() {
  with_binary "$(scripts/setup which-nextest)" nextest "$1" --cargo-profile $PROFILE "${WORKSPACE[@]}" "${@:2}"
}
# rust_tests FILTER ARGUMENT...: on other systems than Linux, names the tests that need it, and runs the rest.
rust_tests() {
  local filter=$1
  if [ "$SYSTEM" != Linux ]; then
    nextest list -E "($filter) & $LINUX_TESTS" "${@:2}" | sed 's/^/skipped, because it needs Linux: /'
    filter="($filter) - $LINUX_TESTS"
  fi
  nextest run -E "$filter" "${@:2}"
}
# Both take a filter, and then arguments for nextest. .config/nextest.toml says which tests have a deadline.
unit_tests() { rust_tests "$1 - (default() | $DIFFERENTIAL_CONTROLS)" --profile deadlines --ignore-default-filter "${@:2}"; }
deadline_tests() { rust_tests "$1 - $LARGE_TESTS" --profile deadlines "${@:2}"; }
# Go's cache of test results doesn't notice a new server, hence -count.
go_test() { with_binary go test -C sdk-go -vet=off -count=1 "$@"; }
maven_test() { with_binary with_library with_maven mvn --batch-mode --no-transfer-progress "$@" surefire:test; }
console_test() { (cd tools/console/web && FOLKMOOT=$FOLKMOOT with_node npm test --silent -- "$@"); }

lint_others() { with_maven with_node with_python without_cgo python "$@"; }
ruff_check() {
  with_python ruff format --check --quiet "${@:-.}"
  with_python ruff check --quiet "${@:-.}"
}

e2e_python() { PATH=$PATH:/usr/sbin with_binary "$E2E_ENV/bin/python" "$@"; }
discovery_python() { ETCD=$(newest_etcd) e2e_python "$@"; }
examples_python() { (cd examples && EXAMPLES_BIN=$BIN with_binary with_library with_node with_python python "$@"); }

# The tests of the recipes use the examples' harness, and run in that folder.
recipes_python() {
  PYTHONPATH=. START=$START GO_RECIPES=$GO_BIN/recipes SPRING_CLASS_PATH=$TARGET/spring-boot-starter/dependencies \
    examples_python "$@"
}

operations_test() { e2e_python -m pytest -q -m 'not nightly' --durations=5 "$@"; }
operations_nightly() { SDK_PYTHON=$SDK_PYTHON e2e_python -m pytest -v -s -m nightly "$@"; }
discovery_test() { discovery_python -m pytest -q -m 'not nightly' "$@"; }
discovery_nightly() { NIGHTLY=1 discovery_python -m pytest -v "$@"; }
frameworks_test() {
  ETCD=$(newest_etcd) GO_HTTP_CALLER=$GO_BIN/http-caller PATH=$PATH:/usr/sbin \
    examples_python -m pytest ../testing/e2e/frameworks "$@"
}
recipes_nightly() { recipes_python -m pytest -v -s -m nightly "$@"; }

# Compares SEEDS seeds with the newest etcd. A third as many each have users, use the JSON gateway, or run against
# etcd 3.4.
differential() {
  local diff=("$BIN/folkmoot-differential" diff --start "$START" --folkmoot "$FOLKMOOT" "$@")
  "${diff[@]}" --seeds "$SEEDS" --etcd "$(newest_etcd)"
  "${diff[@]}" --seeds $(divide "$SEEDS" 3) --etcd "$(newest_etcd)" --profile auth
  "${diff[@]}" --seeds $(divide "$SEEDS" 3) --etcd "$(newest_etcd)" --profile gateway
  "${diff[@]}" --seeds $(divide "$SEEDS" 3) --etcd "$(old_etcd)"
}

# Injects ROUNDS rounds of faults into a cluster of each of the SIZES.
chaos() {
  local members
  for members in $SIZES; do
    "$BIN/folkmoot-chaos" run --program folkmoot --binary "$FOLKMOOT" --members "$members" --rounds "$ROUNDS" \
      --seed "$START" --mutate ${CI:+--links namespaces} "$@"
  done
}

stalls() {
  with_binary python3 testing/faults/stalls.py --go-backend "$GO_BIN/example-backend" --start "$START" \
    --stalls "$STALLS" --jobs "$JOBS" "$@"
}

# single_faults SCRIPT ARGUMENT...: runs a script of testing/faults with four SDKs, in namespaces of its own.
single_faults() {
  local language adapters=()
  for language in rust python node go; do adapters+=(--adapter "$language=$(actor $language)"); done
  PATH=$PATH:/usr/sbin with_binary with_node unshare --mount --net python3 "testing/faults/$1" \
    "${adapters[@]}" --start "$START" "${@:2}"
}
silent_member() { single_faults silent_member.py --etcd-client "$GO_BIN/etcd-actor" --rounds "$ROUNDS" "$@"; }

soak() {
  PYTHONPATH=$TARGET/soak/sdks:$TARGET/soak/packages with_node "$SDK_PYTHON" testing/soak/run.py \
    --folkmoot "$FOLKMOOT" --node-sdk "$TARGET/soak/sdks/node_modules/folkmoot" "$@"
}

# Prints the command of a language's actor for the conformance scenarios.
actor() {
  case $1 in
    rust) echo "$BIN/folkmoot-conformance-rust" ;;
    python) echo "$SDK_PYTHON sdk-python/conformance/actor.py" ;;
    node) echo 'node sdk-node/conformance/actor.mjs' ;;
    go) echo "$GO_BIN/actor" ;;
    kotlin) echo "java $JAVA_FLAGS @$JVM/arguments io.folkmoot.test.KotlinActor" ;;
    java) echo "java $JAVA_FLAGS @$JVM/arguments io.folkmoot.test.JavaActor" ;;
    ruby) echo 'ruby sdk-ruby/conformance/actor.rb' ;;
    *) echo "unknown language, use rust, python, node, go, kotlin, java or ruby: $1" >&2 && return 2 ;;
  esac
}

# Each suite has its own folder of reports, because several may run at once.
REPORTS=$TARGET/conformance/$SUITE

# scenarios 'LANGUAGE...' ARGUMENT...: runs the conformance scenarios on each of the STORES.
scenarios() {
  local language store adapters=()
  for language in $1; do
    adapters+=(--adapter "$language=$(actor "$language")")
  done

  mkdir -p "$REPORTS"
  for store in $STORES; do
    with_binary with_library with_node "$BIN/folkmoot-conformance" "${adapters[@]}" --testd "$BIN/folkmoot-testd" \
      --jobs "$JOBS" --store "$store" --report "$REPORTS/${1%% *}-${store%%=*}.json" "${@:2}"
  done
}

scenario_ids() {
  printf '%s\n' testing/conformance/{scenarios,must-fail}/*/*.yaml | cut -d / -f 4- | sed 's/\.yaml$//' | LC_ALL=C sort
}
fast_scenario_ids() { scenario_ids | grep -Ev "$SLOW_SCENARIOS"; }
slow_scenario_ids() { scenario_ids | grep -E "$SLOW_SCENARIOS"; }

compare_sdks() { with_binary with_library "$BIN/folkmoot-parity" --java-arguments "$JVM/arguments" check "$@"; }
