package main

import (
	"fmt"

	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

// workload is one of etcd's kinds of traffic, at one of its rates.
type workload struct {
	name    string
	traffic traffic.Traffic
	rate    *traffic.KeyValue
}

// The three lists have lengths without a common divisor, so 60 consecutive seeds try every combination.
var (
	engines   = []string{"rocksdb", "btree", "memory"}
	workloads = []workload{
		{"etcd-put", traffic.EtcdPut, &traffic.KeyValueHigh},
		{"etcd-delete-lease", traffic.EtcdPutDeleteLease, &traffic.KeyValueMedium},
		{"kubernetes", traffic.Kubernetes, &traffic.KeyValueHigh},
		{"kubernetes-create-delete", traffic.KubernetesCreateDelete, &traffic.KeyValueMedium},
	}
	// With the small values, a follower needs a snapshot after a short fault.
	catchUpEntries = []int{1, 1, 1, 10, 5000}
)

// scenario is the part of a run that its seed selects, beside the faults.
type scenario struct {
	seed           uint64
	engine         string
	workload       workload
	catchUpEntries int
}

func scenarioOf(seed uint64) scenario {
	return scenario{
		seed:           seed,
		engine:         pick(engines, seed),
		workload:       pick(workloads, seed),
		catchUpEntries: pick(catchUpEntries, seed),
	}
}

func pick[T any](choices []T, seed uint64) T {
	return choices[seed%uint64(len(choices))]
}

func (s scenario) String() string {
	return fmt.Sprintf("seed %d (%s, %s)", s.seed, s.engine, s.workload.name)
}

func (s scenario) memberFlags() []string {
	return []string{
		"--storage-engine=" + s.engine,
		fmt.Sprintf("--snapshot-catchup-entries=%d", s.catchUpEntries),
		// Progress notifications are frequent and compactions take several steps, as in etcd's own runs.
		"--watch-progress-notify-interval=100ms",
		"--compaction-batch-limit=10",
	}
}
