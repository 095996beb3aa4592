package main

import (
	"context"
	"fmt"
	"strconv"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

func init() {
	operations["kv.put"] = kvPut
	operations["kv.get"] = kvGet
	operations["kv.delete"] = kvDelete
	operations["kv.txn"] = kvTxn
	operations["lease.grant"] = func(ctx context.Context, c *call) (any, error) {
		lease, ttl, err := store.Of(c.client).Grant(ctx, c.duration("ttl"))
		return object{"id": fmt.Sprintf("%x", lease), "ttl": ttl.Seconds()}, err
	}
	operations["lease.revoke"] = func(ctx context.Context, c *call) (any, error) {
		lease, err := c.lease()
		if err != nil {
			return nil, err
		}
		existed, err := store.Of(c.client).Revoke(ctx, lease)
		return object{"existed": existed}, err
	}
}

func (c *call) lease() (clientv3.LeaseID, error) {
	switch text := c.text("lease"); text {
	case "":
		return clientv3.NoLease, nil
	case "session":
		return c.session.Lease(), nil
	default:
		id, err := strconv.ParseInt(text, 16, 64)
		return clientv3.LeaseID(id), err
	}
}

func (a args) keys() store.Keys {
	if a.has("prefix") {
		return store.Prefix(a.text("prefix"))
	}
	return store.Key(a.text("key"))
}

func kvPut(ctx context.Context, c *call) (any, error) {
	lease, err := c.lease()
	if err != nil {
		return nil, err
	}
	options := []clientv3.OpOption{clientv3.WithLease(lease)}
	if c.flag("prev") {
		options = append(options, clientv3.WithPrevKV())
	}

	response, err := c.client.KV().Put(ctx, c.text("key"), c.text("value"), options...)
	if err != nil {
		return nil, err
	}
	return object{"revision": response.Header.Revision, "prev": showKV(response.PrevKv)}, nil
}

func kvGet(ctx context.Context, c *call) (any, error) {
	keys := c.keys()
	options := []clientv3.OpOption{
		clientv3.WithRange(keys.End),
		clientv3.WithLimit(c.number("limit")),
		clientv3.WithRev(c.number("revision")),
	}
	if c.flag("serializable") {
		options = append(options, clientv3.WithSerializable())
	}

	response, err := c.client.KV().Get(ctx, keys.Key, options...)
	if err != nil {
		return nil, err
	}
	return object{
		"revision": response.Header.Revision,
		"count":    response.Count,
		"more":     response.More,
		"kvs":      convertAll(response.Kvs, showKV),
	}, nil
}

func kvDelete(ctx context.Context, c *call) (any, error) {
	keys := c.keys()
	response, err := c.client.KV().Delete(ctx, keys.Key, clientv3.WithRange(keys.End))
	if err != nil {
		return nil, err
	}
	return object{"deleted": response.Deleted, "revision": response.Header.Revision}, nil
}

func kvTxn(ctx context.Context, c *call) (any, error) {
	response, err := c.client.KV().Txn(ctx).
		If(convertAll(listOf[object](c.args["if"]), txnCompare)...).
		Then(convertAll(listOf[object](c.args["then"]), txnOperation)...).
		Else(convertAll(listOf[object](c.args["else"]), txnOperation)...).
		Commit()
	if err != nil {
		return nil, err
	}
	return object{
		"succeeded": response.Succeeded,
		"revision":  response.Header.Revision,
		"responses": convertAll(response.Responses, showTxnResponse),
	}, nil
}

func txnCompare(fields object) clientv3.Cmp {
	a := args(fields)
	keys := a.keys()
	if a.text("target") == "value" {
		return clientv3.Compare(clientv3.Value(keys.Key), a.text("is"), a.text("to")).WithRange(keys.End)
	}

	targets := map[string]func(key string) clientv3.Cmp{
		"create_revision": clientv3.CreateRevision,
		"mod_revision":    clientv3.ModRevision,
		"version":         clientv3.Version,
	}
	target := targets[a.text("target")]
	return clientv3.Compare(target(keys.Key), a.text("is"), a.number("to")).WithRange(keys.End)
}

func txnOperation(fields object) clientv3.Op {
	switch a := args(fields); {
	case a.has("put"):
		put := a.nested("put")
		return clientv3.OpPut(put.text("key"), put.text("value"))
	case a.has("get"):
		keys := a.nested("get").keys()
		return clientv3.OpGet(keys.Key, clientv3.WithRange(keys.End))
	default:
		keys := a.nested("delete").keys()
		return clientv3.OpDelete(keys.Key, clientv3.WithRange(keys.End))
	}
}

func showTxnResponse(response *etcdserverpb.ResponseOp) object {
	if read := response.GetResponseRange(); read != nil {
		return object{"get": convertAll(read.Kvs, showKV)}
	}
	if deletion := response.GetResponseDeleteRange(); deletion != nil {
		return object{"deleted": deletion.Deleted}
	}
	return object{"put": object{}}
}

func showKV(kv *mvccpb.KeyValue) object {
	if kv == nil {
		return nil
	}
	return object{
		"key":             string(kv.Key),
		"value":           string(kv.Value),
		"create_revision": kv.CreateRevision,
		"mod_revision":    kv.ModRevision,
		"version":         kv.Version,
		"leased":          kv.Lease != 0,
	}
}

// convertAll never returns nil, which JSON would encode as null.
func convertAll[From, To any](elements []From, convert func(From) To) []To {
	converted := make([]To, len(elements))
	for index, element := range elements {
		converted[index] = convert(element)
	}
	return converted
}
