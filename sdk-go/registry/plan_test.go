package registry

import (
	"strconv"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/vectors"
)

func keyValue(value string, lease int64) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{Key: []byte("services/n/s/i"), Value: []byte(value), Lease: lease}
}

func TestR19_AWorkerWritesTheSameRecordAsInRust(t *testing.T) {
	type vector struct {
		Worker, Last, Stored, Plan, Record string

		SinceMs   int64 `json:"since_ms"`
		NowMs     int64 `json:"now_ms"`
		HasJoined bool  `json:"has_joined"`
		Dead      []clientv3.LeaseID
		Expiring  clientv3.LeaseID
		Lease     int64
		Calls     []string
	}
	actions := map[string]action{"keep": planKeep, "update": planUpdate, "create": planCreate, "conflict": planConflict}

	for index, v := range vectors.Load[vector](t, "../testdata/workers.json") {
		t.Run(strconv.Itoa(index), func(t *testing.T) {
			state := workerState{sinceMs: v.SinceMs, hasJoined: v.HasJoined, expiring: v.Expiring, calls: v.Calls}
			state.layout, _ = layoutOf("n")
			state.own, _ = parseWorker(v.Worker)
			state.last, _ = state.layout.readShared(keyValue(v.Last, 1))
			state.dead = map[clientv3.LeaseID]bool{}
			for _, lease := range v.Dead {
				state.dead[lease] = true
			}

			next, record := state.plan(keyValue(v.Stored, v.Lease), v.NowMs)

			expect(t, next, actions[v.Plan])
			if v.Record != "" {
				expect(t, parseJSON([]byte(record.encode())), parseJSON([]byte(v.Record)))
			}
		})
	}
}

func TestC4_AnOwnWriteWithALostResponseIsNoEditOfAnOperator(t *testing.T) {
	state := workerState{own: worker{id: "w", lease: 1}, last: sharedRecord{instance: *newInstance("h:1")}, hasJoined: true}
	state.layout, _ = layoutOf("n")
	state.own.report = Down.because("no database")
	_, unconfirmed := state.plan(nil, 0)

	state.own.report = Up.because("")
	next, record := state.plan(keyValue(unconfirmed.encode(), 1), 0)

	expect(t, next, planUpdate)
	expect(t, record.instance.Health, Up)
}
