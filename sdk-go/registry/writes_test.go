package registry

import (
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestC4_AnOwnWriteWithALostResponseIsNoEditOfAnOperator(t *testing.T) {
	k := &keeper{
		Registration: &Registration{health: healthState{written: Up}, changed: make(chan struct{})},
		settings:     &settings{instance: newInstance("h:1")},
		tenure:       &tenure{},
	}
	k.health.setByCheck(newReport(Down, "no database", byCheck))
	stored := &mvccpb.KeyValue{Value: []byte(k.wantedRecord())}
	k.unconfirmed = map[Health]int64{Down: k.instance.SinceMs}
	k.health.setByCheck(newReport(Up, "", byCheck))

	k.adopt(stored)
	expect(t, k.health.written, Down)
	expect(t, k.health.wanted.health, Up)
}
