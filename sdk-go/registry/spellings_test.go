package registry

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func TestR23_ASearchFindsTheSpellingsThatAScanFinds(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	word := func(letters string, lengthMax int) (text string) {
		choices := []rune(letters)
		for range 1 + random.IntN(lengthMax) {
			text += string(choices[random.IntN(len(choices))])
		}
		return text
	}

	for range 300 {
		service := word("aAbB_é-", 3)
		var keys, scanned []string
		for range random.IntN(400) {
			name := word("aAbB_é0-", 4)
			ending := []string{"", "/", "/1", "/2"}[random.IntN(4)]
			keys = append(keys, name+ending)
			if ending != "" && strings.EqualFold(name, service) {
				scanned = append(scanned, name)
			}
		}
		slices.Sort(keys)
		slices.Sort(scanned)

		search := newSpellingSearch(service)
		for len(search.ranges) > 0 {
			next := search.ranges[0]
			search.ranges = search.ranges[1:]
			if at, _ := slices.BinarySearch(keys, next.Key); at < len(keys) && keys[at] < next.End {
				search.advance(next, keys[at])
			}
		}

		slices.Sort(search.found)
		if !slices.Equal(search.found, slices.Compact(scanned)) {
			t.Fatalf("service %q: found %q, want %q", service, search.found, scanned)
		}
	}
}
