package registry

import (
	"context"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// writeAttemptsMax bounds the attempts to write a record that other clients change at the same time.
	writeAttemptsMax = 16
	suffixLength     = 6
)

// write makes the stored record equal to the instance. It replaces only a revision that it has examined, so it may
// be repeated (C-4), and it overwrites no edit unseen.
func (k *keeper) write(ctx context.Context, onConflict OnConflict) error {
	session := k.tenure.session
	for range writeAttemptsMax {
		record := k.wantedRecord()
		k.unconfirmed[k.instance.Health] = k.instance.SinceMs
		response, err := k.store.Txn(store.Idempotent(ctx)).
			If(clientv3.Compare(clientv3.ModRevision(k.key()), "=", k.tenure.revision)).
			Then(clientv3.OpPut(k.key(), record, clientv3.WithLease(session.Lease()))).
			Else(clientv3.OpGet(k.key())).
			Commit()
		if err != nil {
			return session.OrLost(err)
		}
		if response.Succeeded {
			k.confirm(response.Header.GetRevision())
			return nil
		}

		switch kv := firstKey(response); {
		case kv == nil:
			err = k.acceptDeletion(ctx)
		case k.owns(kv):
			k.adopt(kv)
			if k.isCurrent(kv) {
				k.confirm(kv.ModRevision)
				return nil
			}
		default:
			err = k.resolveConflict(kv, onConflict)
		}
		if err != nil {
			return err
		}
	}
	return store.Errorf(store.Conflict, "record changed during every attempt to put it key=%q", k.key())
}

func firstKey(response *clientv3.TxnResponse) *mvccpb.KeyValue {
	for _, part := range response.Responses {
		if kvs := part.GetResponseRange().GetKvs(); len(kvs) > 0 {
			return kvs[0]
		}
	}
	return nil
}

// wantedRecord copies the wanted health into the instance, and encodes it.
func (k *keeper) wantedRecord() string {
	state, _ := k.state()
	k.instance.setReport(state.wanted, state.sinceMs)
	return encodeRecord(k.instance)
}

// isCurrent reports whether a record needs no write. An operator's tool may order the fields in another way.
func (k *keeper) isCurrent(kv *mvccpb.KeyValue) bool {
	stored := decodeRecord(kv.Value)
	if stored == nil || kv.Lease != int64(k.tenure.session.Lease()) {
		return false
	}
	stored.Namespace = k.instance.Namespace
	stored.Service = k.instance.Service
	stored.ID = k.instance.ID
	return encodeRecord(stored) == k.wantedRecord()
}

func (k *keeper) confirm(revision int64) {
	k.tenure.revision = revision
	clear(k.unconfirmed)
	k.update(func(state *healthState) { state.written = k.instance.Health })
}

// acceptDeletion prepares the repair of a first deletion. A second one ends the registration.
func (k *keeper) acceptDeletion(ctx context.Context) error {
	if !k.tenure.wasDeleted {
		k.tenure.wasDeleted = k.tenure.wasWritten
		k.tenure.revision = 0
		return nil
	}

	// The end of the lease deletes the record too, and is no conflict.
	session := k.tenure.session
	remaining, err := k.store.TimeToLive(ctx, session.Lease())
	if err != nil {
		return err
	}
	if remaining <= 0 {
		session.Lose(store.LeaseGone)
	}
	if err := session.Check(); err != nil {
		return err
	}
	return store.Errorf(store.AlreadyRegistered, "record was deleted twice key=%q", k.key())
}

// owns reports whether the record is this instance's. It may have an earlier lease, or none after an operator's put.
func (k *keeper) owns(kv *mvccpb.KeyValue) bool {
	if kv.Lease == int64(k.tenure.session.Lease()) {
		return true
	}
	isEdited := kv.Lease == 0 && k.epoch > 0
	stored := decodeRecord(kv.Value)
	if stored == nil {
		return isEdited
	}
	return stored.Incarnation == k.instance.Incarnation || (isEdited && stored.Addr() == k.instance.Addr())
}

// adopt takes over an operator's changes of this instance's record.
func (k *keeper) adopt(kv *mvccpb.KeyValue) {
	k.tenure.revision = kv.ModRevision

	if stored := decodeRecord(kv.Value); stored != nil && stored.Incarnation == k.instance.Incarnation {
		k.instance.Weight = stored.Weight
		k.instance.Version = stored.Version
		k.instance.Zone = stored.Zone
		k.instance.Attrs = stored.Attrs
		k.instance.Tags = stored.Tags
	}

	health, sinceMs, isStated := statedHealth(kv.Value)
	sentSinceMs, wasSent := k.unconfirmed[health]
	switch {
	case wasSent && sinceMs <= sentSinceMs:
		// This is no edit, but an own write whose response was lost.
		k.update(func(state *healthState) { state.written = health })
	case isStated:
		k.update(func(state *healthState) { state.adopt(health, sinceMs) })
	}
}

// resolveConflict prepares the next attempt after the id turned out to be taken, or fails.
func (k *keeper) resolveConflict(kv *mvccpb.KeyValue, onConflict OnConflict) error {
	stored := decodeRecord(kv.Value)
	// An orphan would never expire.
	isOrphaned := stored != nil && stored.isOrphaned(kv.Lease) && !k.tenure.wasWritten

	switch {
	case isOrphaned || onConflict == Takeover:
		k.tenure.revision = kv.ModRevision
	case onConflict == Suffix:
		k.addSuffix()
		k.tenure.revision = 0
	default:
		return store.Errorf(store.AlreadyRegistered, "another instance is registered under this id key=%q", k.key())
	}
	return nil
}

func (k *keeper) addSuffix() {
	k.instance.ID += "-" + strings.ToLower(randomDigits(suffixLength))
}

// remove deletes the record if it has this lease.
func (k *keeper) remove(ctx context.Context, lease clientv3.LeaseID, hasLastState bool) error {
	ifOwn := func(op clientv3.Op) error {
		hasLease := clientv3.Compare(clientv3.LeaseValue(k.key()), "=", lease)
		_, err := k.store.Txn(store.Idempotent(ctx)).If(hasLease).Then(op).Commit()
		return err
	}

	if hasLastState {
		// A full store refuses the put, and still accepts the deletion.
		if err := ifOwn(clientv3.OpPut(k.key(), encodeRecord(k.instance), clientv3.WithLease(lease))); err != nil {
			k.store.Logger().Warn("last state of the instance not recorded", "name", k.name(), "error", err)
		}
	}
	return ifOwn(clientv3.OpDelete(k.key()))
}
