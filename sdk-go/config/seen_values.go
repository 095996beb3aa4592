package config

import (
	"encoding/json"
	"strings"
	"sync"
)

const (
	// seenValueBytesMax is the length of the longest value that is remembered. A private key fits.
	seenValueBytesMax = 8 << 10
	// A generation of replaced values is full at either of these limits.
	generationBytes  = 512 << 10
	generationValues = 25_000
)

type valueSet map[string]bool

// seenValues holds the values that a reader has given to its program, which can quote a password long after its
// rotation (C-11). A reader has no schema, so any value may be a secret.
type seenValues struct {
	mutex sync.Mutex
	// first has the values of the first configuration, which a program most often keeps.
	first  valueSet
	latest valueSet
	// replaced and replacedBefore are two generations of the values that have left the configuration.
	replaced       valueSet
	replacedBefore valueSet
	replacedBytes  int
}

// valuesOf returns those values of a tree that are worth remembering.
func valuesOf(tree any) valueSet {
	values := valueSet{}
	visitScalars(tree, func(value any) {
		text, _ := value.(string)
		if number, isNumber := value.(json.Number); isNumber {
			text = string(number)
		}
		if fragmentBytes <= len(text) && len(text) <= seenValueBytesMax {
			// A part of an item would keep the whole item in memory.
			values[strings.Clone(text)] = true
		}
	})
	return values
}

func (s *seenValues) add(tree any) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	latest := valuesOf(tree)
	for text := range s.latest {
		if !latest[text] {
			s.addReplaced(text)
		}
	}

	if len(s.first) == 0 {
		s.first = latest
	}
	s.latest = latest
}

func (s *seenValues) addReplaced(text string) {
	if s.replaced == nil || s.replacedBytes >= generationBytes || len(s.replaced) >= generationValues {
		s.replacedBefore = s.replaced
		s.replaced = valueSet{}
		s.replacedBytes = 0
	}
	if !s.replaced[text] {
		s.replaced[text] = true
		s.replacedBytes += len(text)
	}
}

func (s *seenValues) all() []any {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	var texts []any
	for _, values := range []valueSet{s.first, s.latest, s.replaced, s.replacedBefore} {
		for text := range values {
			texts = append(texts, text)
		}
	}
	return texts
}
