package config

import (
	"context"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"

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

// isWriterRevoked reports whether the user of a report was deleted, or has lost the right to write it.
func isWriterRevoked(ctx context.Context, connection *store.Store, r *report) (bool, error) {
	const (
		versionsField      = 2
		revisionField      = 1
		userIsRevokedField = 8
	)
	response, err := connection.ReadVersion(ctx, r.key, r.writtenAt)
	if store.IsUnimplemented(err) {
		return false, nil // etcd records no writers.
	}
	if err != nil {
		return false, err
	}

	isRevoked := false
	err = eachField(response, versionsField, func(version []byte) error {
		isSamePut := store.NumberField(version, revisionField) == uint64(r.writtenAt)
		isRevoked = isSamePut && store.NumberField(version, userIsRevokedField) != 0
		return nil
	})
	return isRevoked, err
}
