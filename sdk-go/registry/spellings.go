package registry

import (
	"context"
	"errors"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// This file finds the spellings under which a service is stored. It follows spellings.rs of the Rust SDK.
//
// Each spelling is the name in lower case, or has a first capital at one of its letters. So one narrow range for each
// letter covers them all.

const (
	// spellingRangesMax is half of the operations that a store accepts in a transaction by default.
	spellingRangesMax   = 64
	spellingRequestsMax = 32
)

// spellingSearch is the state of a search. Its keys lack the prefix of the namespace.
type spellingSearch struct {
	// folder is the name in lower case, and a slash.
	folder string
	// ranges remain to be read.
	ranges []store.Keys
	found  []string
}

// shiftLetters moves the ASCII letters of one case to the other. DNS folds no others.
func shiftLetters(text string, fromA, toA byte) string {
	shifted := []byte(text)
	for at, letter := range shifted {
		if letter >= fromA && letter <= fromA+'z'-'a' {
			shifted[at] = letter - fromA + toA
		}
	}
	return string(shifted)
}

func lowerASCII(text string) string { return shiftLetters(text, 'A', 'a') }
func upperASCII(text string) string { return shiftLetters(text, 'a', 'A') }

func newSpellingSearch(service string) *spellingSearch {
	name := lowerASCII(service)
	search := &spellingSearch{folder: name + "/", ranges: []store.Keys{store.Prefix(name + "/")}}
	for at := range len(name) {
		if capital := upperASCII(name[at : at+1]); capital != name[at:at+1] {
			first := name[:at] + upperASCII(name[at:]) + "/"
			last := name[:at] + capital + name[at+1:] + "/"
			search.ranges = append(search.ranges, store.Keys{Key: first, End: store.Prefix(last).End})
		}
	}
	return search
}

// advance records the first key of a range, and queues the part of the range that can have further spellings.
func (s *spellingSearch) advance(keys store.Keys, key string) {
	if strings.HasPrefix(lowerASCII(key), s.folder) {
		s.found = append(s.found, key[:len(s.folder)-1])
	}
	if start := s.folderAfter(key); start != "" && start < keys.End {
		s.ranges = append(s.ranges, store.Keys{Key: start, End: keys.End})
	}
}

// folderAfter returns the first spelling of the folder that sorts after key, or "".
func (s *spellingSearch) folderAfter(key string) string {
	lowerKey := lowerASCII(key)
	shared := 0
	for shared < min(len(key), len(s.folder)) && lowerKey[shared] == s.folder[shared] {
		shared++
	}

	for at := min(shared, len(s.folder)-1); at >= 0; at-- {
		lower := s.folder[at : at+1]
		for _, letter := range []string{upperASCII(lower), lower} {
			if at == len(key) || letter[0] > key[at] {
				return key[:at] + letter + upperASCII(s.folder[at+1:])
			}
		}
	}
	return ""
}

// checkSpelling fails if the service is registered only in another spelling. It passes for a user who may not read the
// whole namespace.
func checkSpelling(ctx context.Context, client *store.Store, prefix, service string) error {
	search := newSpellingSearch(service)
	for requests := 0; requests < spellingRequestsMax && len(search.ranges) > 0; requests++ {
		count := min(len(search.ranges), spellingRangesMax)
		batch := search.ranges[:count]
		search.ranges = search.ranges[count:]

		var reads []clientv3.Op
		for _, keys := range batch {
			end := clientv3.WithRange(prefix + keys.End)
			reads = append(reads, clientv3.OpGet(prefix+keys.Key, end, clientv3.WithKeysOnly(), clientv3.WithLimit(1)))
		}
		response, err := client.Txn(store.Idempotent(ctx)).Then(reads...).Commit()
		if errors.Is(err, store.PermissionDenied) {
			return nil
		}
		if err != nil {
			return err
		}

		for at, read := range response.Responses[:min(count, len(response.Responses))] {
			if kv := first(read.GetResponseRange().GetKvs()); kv != nil {
				search.advance(batch[at], strings.TrimPrefix(string(kv.Key), prefix))
			}
		}
	}

	if len(search.found) == 0 || slices.Contains(search.found, service) {
		return nil
	}
	return store.Errorf(store.AlreadyRegistered, "service name differs only in case from a registered one, and gateways "+
		"would mix their instances: use that spelling or another name service=%q registered=%q", service, slices.Min(search.found))
}
