package config

import (
	"context"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// lookupsAtOnce is the number of requests for the writers of reports that are in flight.
const lookupsAtOnce = 16

// reportKeys returns the keys of the reports, and a selection that bounds their memory.
func reportKeys(namespace string) (store.Keys, *store.Selection) {
	prefix := keyOf(namespace, readersFolder)
	judge := func(kv *mvccpb.KeyValue) (store.Verdict, int) {
		if len(kv.Value) > reportBytesMax {
			return store.Skip, 0
		}
		return store.Keep, parsedBytes(kv.Value)
	}
	return store.Prefix(prefix), &store.Selection{Judge: judge, PrefixBytes: len(prefix)}
}

// readReports returns the reports of a namespace that count (CF-18).
func readReports(ctx context.Context, connection *store.Store, namespace string) ([]*report, error) {
	keys, selection := reportKeys(namespace)
	kvs, _, err := connection.List(ctx, keys, selection)
	if err != nil {
		return nil, err
	}

	var reports []*report
	for chunk := range slices.Chunk(kvs, lookupsAtOnce) {
		verified := make([]*report, len(chunk))
		failures := make([]error, len(chunk))
		var lookups sync.WaitGroup
		for index, kv := range chunk {
			lookups.Go(func() { verified[index], failures[index] = verifiedReport(ctx, connection, kv) })
		}
		lookups.Wait()

		for index, r := range verified {
			if failures[index] != nil {
				return nil, failures[index]
			}
			if r != nil {
				reports = append(reports, r)
			}
		}
	}
	return reports, nil
}

// verifiedReport returns nil for a report that does not count.
func verifiedReport(ctx context.Context, connection *store.Store, kv *mvccpb.KeyValue) (*report, error) {
	r := parseReport(kv)
	if r == nil {
		return nil, nil
	}
	if isRevoked, err := isWriterRevoked(ctx, connection, r); isRevoked || err != nil {
		return nil, err
	}
	return r, nil
}

// isWriterRevoked reports whether the user of a report was deleted, or has lost the right to write it. It encodes the
// call by hand, because no other part of the module needs the messages of folkmoot.proto.
func isWriterRevoked(ctx context.Context, connection *store.Store, r *report) (bool, error) {
	const (
		keyField           = 1
		maxRevisionField   = 2
		limitField         = 3
		versionsField      = 2
		revisionField      = 1
		userIsRevokedField = 8
	)
	request := protowire.AppendTag(nil, keyField, protowire.BytesType)
	request = protowire.AppendString(request, connection.Namespace()+r.key)
	request = protowire.AppendTag(request, maxRevisionField, protowire.VarintType)
	request = protowire.AppendVarint(request, uint64(r.writtenAt))
	request = protowire.AppendTag(request, limitField, protowire.VarintType)
	request = protowire.AppendVarint(request, 1)

	response, err := connection.Read(ctx, "/folkmootpb.History/Versions", request)
	if store.IsUnimplemented(err) {
		return false, nil // etcd records no writers.
	}
	if err != nil {
		return false, err
	}

	isRevoked := false
	err = eachField(response, versionsField, func(version []byte) error {
		isSamePut := numberField(version, revisionField) == uint64(r.writtenAt)
		isRevoked = isSamePut && numberField(version, userIsRevokedField) != 0
		return nil
	})
	return isRevoked, err
}

// numberField returns an integer or a boolean of a protobuf message; 0 if it is missing.
func numberField(message []byte, wanted protowire.Number) uint64 {
	for {
		number, wireType, length := protowire.ConsumeField(message)
		if length < 0 {
			return 0
		}
		if number == wanted && wireType == protowire.VarintType {
			_, _, tagLength := protowire.ConsumeTag(message)
			value, _ := protowire.ConsumeVarint(message[tagLength:])
			return value
		}
		message = message[length:]
	}
}
