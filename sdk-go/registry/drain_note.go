package registry

import (
	"context"
	"errors"
	"path"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	noteRenewalInterval = time.Minute
	// noteTTL lets a note outlast its instance by at least five minutes.
	noteTTL = 6 * time.Minute
)

// drainNote remembers an operator's drain while the instance restarts and has no record. It has a lease of its
// own. Callers of the service never read it, so it can't keep a dead instance in use.
type drainNote struct {
	store     *store.Store
	recordKey string
}

func (n drainNote) key() string {
	folder, id := path.Split(n.recordKey)
	return ".folkmoot/recipes/" + folder + ".drained." + id
}

// read returns the noted status, or "". A client without permission for the note finds none.
func (n drainNote) read(ctx context.Context) (Health, error) {
	response, err := n.store.Get(ctx, n.key())
	if errors.Is(err, store.PermissionDenied) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	if noted := Health(as[string](parseJSON(first(response.Kvs).GetValue()))); noted.isDeliberate() {
		return noted, nil
	}
	return "", nil
}

// update writes, renews or deletes the note, so that it matches the drain that the record had at revision. It leaves
// the note alone if the record has been written since.
func (n drainNote) update(ctx context.Context, drain Health, revision int64) (isUpdated bool, err error) {
	if drain == "" {
		return n.applyAt(ctx, revision, clientv3.OpDelete(n.key()))
	}

	response, err := n.store.Get(ctx, n.key())
	if err != nil {
		return false, err
	}
	value := jsonText(drain)
	if kv := first(response.Kvs); string(kv.GetValue()) == value && n.store.RenewOnce(ctx, leaseOf(kv)) {
		return true, nil
	}

	lease, _, err := n.store.Grant(ctx, noteTTL)
	if err != nil {
		return false, err
	}
	return n.applyAt(ctx, revision, clientv3.OpPut(n.key(), value, clientv3.WithLease(lease)))
}

func (n drainNote) applyAt(ctx context.Context, revision int64, write clientv3.Op) (isApplied bool, err error) {
	// This also holds if the record is gone.
	isCurrent := clientv3.Compare(clientv3.ModRevision(n.recordKey), "<", revision+1)
	response, err := n.store.Txn(store.Idempotent(ctx)).If(isCurrent).Then(write).Commit()
	return err == nil && response.Succeeded, err
}
