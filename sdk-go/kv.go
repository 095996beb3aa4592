package folkmoot

import (
	"context"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// checkedKV returns an error for the input on which etcd's client panics.
type checkedKV struct{ store *store.Store }

// check also runs build, which applies the caller's options. etcd's client has no other way to validate them.
func (kv checkedKV) check(ctx context.Context, build func()) (err error) {
	if kv.store == nil {
		return store.ErrNoClient
	}
	if ctx == nil {
		return store.ErrNoContext
	}

	defer func() {
		if cause := recover(); cause != nil {
			err = store.Invalid("an option is nil or does not fit the operation, remove it: %v", cause)
		}
	}()
	build()
	return nil
}

func (kv checkedKV) do(ctx context.Context, build func() clientv3.Op) (clientv3.OpResponse, error) {
	var operation clientv3.Op
	if err := kv.check(ctx, func() { operation = build() }); err != nil {
		return clientv3.OpResponse{}, err
	}
	if hasZeroOperation(operation) {
		return clientv3.OpResponse{}, store.Invalid("operation is empty, create it with OpGet, OpPut, OpDelete or OpTxn")
	}
	return kv.store.Do(ctx, operation)
}

func hasZeroOperation(operation clientv3.Op) bool {
	if operation.IsTxn() {
		_, then, orElse := operation.Txn()
		return slices.ContainsFunc(then, hasZeroOperation) || slices.ContainsFunc(orElse, hasZeroOperation)
	}
	return !operation.IsGet() && !operation.IsPut() && !operation.IsDelete()
}

func (kv checkedKV) Do(ctx context.Context, operation clientv3.Op) (clientv3.OpResponse, error) {
	return kv.do(ctx, func() clientv3.Op { return operation })
}

func (kv checkedKV) Get(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	response, err := kv.do(ctx, func() clientv3.Op { return clientv3.OpGet(key, options...) })
	return response.Get(), err
}

func (kv checkedKV) Put(ctx context.Context, key, value string, options ...clientv3.OpOption) (*clientv3.PutResponse, error) {
	response, err := kv.do(ctx, func() clientv3.Op { return clientv3.OpPut(key, value, options...) })
	return response.Put(), err
}

func (kv checkedKV) Delete(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.DeleteResponse, error) {
	response, err := kv.do(ctx, func() clientv3.Op { return clientv3.OpDelete(key, options...) })
	return response.Del(), err
}

func (kv checkedKV) GetStream(ctx context.Context, key string, options ...clientv3.OpOption) (clientv3.GetStreamChan, error) {
	if err := kv.check(ctx, func() { clientv3.OpGet(key, options...) }); err != nil {
		return nil, err
	}
	return kv.store.GetStream(ctx, key, options...)
}

func (kv checkedKV) Compact(
	ctx context.Context, revision int64, options ...clientv3.CompactOption,
) (*clientv3.CompactResponse, error) {
	if err := kv.check(ctx, func() { clientv3.OpCompact(revision, options...) }); err != nil {
		return nil, err
	}
	return kv.store.Compact(ctx, revision, options...)
}

func (kv checkedKV) Txn(ctx context.Context) clientv3.Txn {
	return &transaction{ctx: ctx, commit: kv.commit}
}

func (kv checkedKV) commit(t *transaction) (*clientv3.TxnResponse, error) {
	response, err := kv.Do(t.ctx, clientv3.OpTxn(t.conditions, t.then, t.orElse))
	return response.Txn(), err
}

// transaction collects the parts of a caller's transaction, in any order.
type transaction struct {
	ctx        context.Context
	commit     func(*transaction) (*clientv3.TxnResponse, error)
	conditions []clientv3.Cmp
	then       []clientv3.Op
	orElse     []clientv3.Op
}

func (t *transaction) If(conditions ...clientv3.Cmp) clientv3.Txn {
	t.conditions = append(t.conditions, conditions...)
	return t
}

func (t *transaction) Then(operations ...clientv3.Op) clientv3.Txn {
	t.then = append(t.then, operations...)
	return t
}

func (t *transaction) Else(operations ...clientv3.Op) clientv3.Txn {
	t.orElse = append(t.orElse, operations...)
	return t
}

func (t *transaction) Commit() (*clientv3.TxnResponse, error) { return t.commit(t) }
