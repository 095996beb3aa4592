package registry

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func stampAt(wallSeconds int64, bootID string, bootSeconds int64) stamp {
	const writtenMs = 1_800_000_000_000
	return stamp{writtenMs + wallSeconds*1000, bootID, bootSeconds * 1000}
}

func cacheIn(dir string) *instanceCache {
	return &instanceCache{dir, time.Hour, cacheSelection("", "default", "gw"), []string{"http://a:2379", "http://b:2379"}, 1 << 20}
}

var sampleRecords = []cachedRecord{
	{"services/default/gw/one", `{"Addr":"one:80"}`, 7, nil},
	{"services/default/gw/two", `{"Addr":"two:80"}`, 7, new(int64(60_000))},
}

func writtenCache(t *testing.T) *instanceCache {
	cache := cacheIn(t.TempDir())
	expect(t, cache.write(0xabc, 9, stampAt(0, "boot", 100), sampleRecords), nil)
	return cache
}

func cacheText(t *testing.T, cache *instanceCache) []byte {
	text, err := os.ReadFile(filepath.Join(cache.dir, "abc", cache.fileName()))
	expect(t, err, nil)
	return text
}

func TestR26_TheSampleOfFormat1IsReadAndWritten(t *testing.T) {
	sample := cacheIn("../testdata/instance-cache")
	content, age, err := sample.read(0, stampAt(5, "boot", 105))
	expect(t, err, nil)
	expect(t, content.Records, sampleRecords)
	expect(t, age, 5*time.Second)
	expect(t, string(cacheText(t, writtenCache(t))), string(cacheText(t, sample)))
}

func TestR26_NoStepOfAClockMakesTheCacheYounger(t *testing.T) {
	cache := writtenCache(t)
	for now, want := range map[stamp]string{
		stampAt(-9000, "boot", 160): "1m0s",
		stampAt(60, "boot", 101):    "1m0s",
		stampAt(60, "other", 9000):  "1m0s",
		stampAt(1, "boot", 3700):    "too old",
		stampAt(3600, "other", 1):   "too old",
		stampAt(-60, "other", 1):    "check the clock",
	} {
		if _, age, err := cache.read(0, now); !strings.Contains(fmt.Sprint(age, err), want) {
			t.Errorf("at %+v: got %v and %v, want %s", now, age, err, want)
		}
	}
}

func TestR26_ClustersEnvironmentsAndNamespacesHaveTheirOwnEntries(t *testing.T) {
	own := writtenCache(t)
	now := stampAt(1, "boot", 101)
	for _, change := range []func(*instanceCache){
		func(c *instanceCache) { c.selection = cacheSelection("prod/", "default", "gw") },
		func(c *instanceCache) { c.selection = cacheSelection("", "other", "gw") },
		func(c *instanceCache) { c.endpoints = []string{"http://c:2379"} },
	} {
		other := *own
		change(&other)
		_, _, err := other.read(0, now)
		expect(t, errors.Is(err, errNoCache), true)
	}
	_, _, err := own.read(0xdef, now)
	expect(t, errors.Is(err, errNoCache), true)
}

func TestR26_DamageIsReportedWithTheFile(t *testing.T) {
	cache := writtenCache(t)
	intact := cacheText(t, cache)
	for at := range len(intact) - 1 {
		flipped := slices.Clone(intact)
		flipped[at] ^= 1
		for _, damaged := range [][]byte{flipped, intact[:at]} {
			expect(t, os.WriteFile(filepath.Join(cache.dir, "abc", cache.fileName()), damaged, 0o600), nil)
			if _, _, err := cache.read(0, stampAt(1, "boot", 101)); !strings.Contains(fmt.Sprint(err), cache.fileName()) {
				t.Fatalf("damage at %d: got %v", at, err)
			}
		}
	}
}
