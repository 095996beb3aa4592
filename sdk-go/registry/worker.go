package registry

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// worker is a registration's entry in the record of its instance.
// It is stored as "<id> <lease> <pid>@<pid namespace> <health> [<reason>]".
type worker struct {
	// id is random, and the same in all sessions of a registration.
	id    string
	lease clientv3.LeaseID
	pid   uint32
	// pidNamespace identifies the machine and container in which pid is valid. It is empty if they are unknown.
	pidNamespace string
	report
}

func newWorker() worker {
	return worker{id: fmt.Sprintf("%016x", store.UniqueNumber()), pid: uint32(os.Getpid()), pidNamespace: pidNamespace()}
}

func parseWorker(entry string) (parsed worker, ok bool) {
	id, rest, _ := strings.Cut(entry, " ")
	leaseText, rest, _ := strings.Cut(rest, " ")
	process, rest, _ := strings.Cut(rest, " ")
	healthText, reason, _ := strings.Cut(rest, " ")
	pidText, namespace, hasNamespace := strings.Cut(process, "@")

	lease, leaseError := strconv.ParseUint(leaseText, 16, 64)
	pid, pidError := strconv.ParseUint(pidText, 10, 32)
	health := Health(strings.ToUpper(healthText))

	parsed = worker{id: id, lease: clientv3.LeaseID(lease), pid: uint32(pid), pidNamespace: namespace}
	parsed.report = health.because(reason)
	return parsed, cmp.Or(leaseError, pidError) == nil && lease != 0 && hasNamespace && health.isKnown()
}

func (w worker) String() string {
	// In lower case, so that an operator who replaces UP in the record changes only the instance's health.
	health := strings.ToLower(string(w.health))
	entry := fmt.Sprintf("%s %x %d@%s %s", w.id, uint64(w.lease), w.pid, w.pidNamespace, health)
	if w.reason != "" {
		entry += " " + w.reason
	}
	return entry
}

func (w worker) hasSameID(other worker) bool { return w.id == other.id }

func (w worker) sharesContainer(other worker) bool { return w.pidNamespace == other.pidNamespace }

// seesExitOf reports whether this worker can see that a sibling's process has exited. It sends no request.
func (w worker) seesExitOf(sibling worker) bool {
	return w.pidNamespace != "" && w.sharesContainer(sibling) && hasExited(sibling.pid)
}
