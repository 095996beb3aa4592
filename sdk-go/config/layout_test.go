package config

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/folkmoot/folkmoot/sdk-go/internal/items"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
	"github.com/folkmoot/folkmoot/sdk-go/internal/vectors"
)

func TestCF22_DigestsUseOnlyTheEscapesOfRust(t *testing.T) {
	equal(t, string(encode("<\u2028\\u2028\n")), "\"<\u2028\\\\u2028\\n\"")
}

func TestCF26_TheRulesForReleasesEqualThoseOfRust(t *testing.T) {
	type vector struct {
		Rule       string
		State      releaseState
		Start      startFacts
		Evidence   evidence
		Result     any
		IsOpen     bool `json:"is_open"`
		HasFailure bool `json:"has_failure"`
		HasWorked  bool `json:"has_worked"`
	}
	for _, v := range vectors.Load[vector](t, "../testdata/release_rules.json") {
		if v.Evidence.Outcome == "failed_later" {
			continue
		}
		results := map[string]any{
			"state":   stateOf(v.IsOpen, v.HasFailure),
			"start":   []any{v.Start.needsSlot(), v.Start.order(false), v.Start.order(true)},
			"may_try": mayTry(v.State, v.HasWorked),
			"decide":  v.Evidence.decide(),
		}
		if v.Result == nil {
			v.Result = noChange
		}
		equal(t, string(encode(results[v.Rule])), string(encode(v.Result)))
	}
}

func TestCF8_PositionsEqualThoseOfRust(t *testing.T) {
	type vector struct {
		Namespace, ID string
		Position      int64
	}
	for _, v := range vectors.Load[vector](t, "../testdata/positions.json") {
		for percent, isSelected := range map[int64]bool{v.Position: false, v.Position + 1: true} {
			share := rollout{Labels: map[string]string{}, Percent: &percent}
			equal(t, share.selects(v.Namespace, &identity{ID: v.ID}), isSelected)
		}
	}
}

func TestCF24_TheCiphertextsOfRustDecryptUnlessTheyAreCutOrInAnotherNamespace(t *testing.T) {
	type vector struct {
		Key, Ciphertext, Text, Environment string
		IsLiteral                          bool `json:"is_literal"`
	}
	for _, v := range vectors.Load[vector](t, "../testdata/secrets.json") {
		keys, err := parseKeys(v.Key)
		must(t, err)
		secret, err := decrypt(binding{v.Environment, "shop"}, v.Ciphertext, keys)
		must(t, err)
		equal(t, secret, items.Scalar{Text: v.Text, IsLiteral: v.IsLiteral})

		_, err = decrypt(binding{v.Environment, "shop"}, v.Ciphertext[:len(v.Ciphertext)-4], keys)
		equal(t, err, errDamagedSecret)
		for _, other := range []string{"sho", "shop2", "Shop", "shop/"} {
			_, err = decrypt(binding{v.Environment, other}, v.Ciphertext, keys)
			equal(t, err, errOtherNamespace)
		}
		for _, other := range []string{"", "prod", "pro", "prod.eu"} {
			if _, err = decrypt(binding{other, "shop"}, v.Ciphertext, keys); other != v.Environment {
				equal(t, err, errOtherEnvironment)
			}
		}
		_, err = readKeys(v.Key)
		lacks(t, err.Error(), "AGE-SECRET")
	}
}

func TestCF6_ADamagedCacheNeverYieldsOtherItems(t *testing.T) {
	cache := diskCache{dir: t.TempDir(), namespaces: []string{"shop"}}
	stored := content{layers{"shop": {"size": "1", "empty": ""}}, []int64{1}, 2}
	must(t, cache.write(&cached{content: stored, clusterID: 1}))
	equal(t, cache.read().content, stored)

	path := filepath.Join(cache.dir, "1", "shop.json")
	intact := readOnlyMatch(t, path)
	for at := range len(intact) {
		damaged := []byte(intact)
		damaged[at]++
		must(t, os.WriteFile(path, damaged, 0o600))
		if entry := cache.read(); entry != nil {
			equal(t, entry.layers, stored.layers)
		}
	}
}

func FuzzRecordsFromTheStore(f *testing.F) {
	f.Add(reportAt(1, 1, phaseChecking).Value)
	f.Add([]byte("\n\x08\n\x01a\x12\x03\n\x01b"))
	f.Add([]byte("folkmoot-age:0:Ci0tLSA="))
	f.Fuzz(func(t *testing.T, record []byte) {
		decodeChanges(record)
		store.NumberField(record, 1)
		if _, err := decrypt(binding{"", "shop"}, string(record), nil); err == nil {
			t.Fatal("decrypted without a key")
		}

		// No report holds a slot beyond the longest limit.
		start := time.Unix(1, 0)
		queue := newBatchQueue()
		queue.put(&mvccpb.KeyValue{Value: record, Lease: 1, ModRevision: 1})
		queue.hasSlot(2, 1, start)
		equal(t, queue.hasSlot(2, 1, start.Add(batchLimitMax)), true)
	})
}
