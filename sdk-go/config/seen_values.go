package config

import (
	"encoding/json"
	"slices"
	"strings"
	"sync"
)

const (
	// seenValueBytesMax is the length of the longest value that is remembered. A private key fits.
	seenValueBytesMax = 8 << 10
	// entryBytes is the memory of a value apart from its text.
	entryBytes      = 32
	generationBytes = 512 << 10
	generationsMax  = 3
)

// seenValues holds the values that a reader has given to its program, which can quote a password long after its
// rotation (C-11). A reader has no schema, so any value may be a secret.
type seenValues struct {
	mutex sync.Mutex
	// generations has the oldest first.
	generations []map[string]bool
	newestBytes int
}

func (s *seenValues) add(tree any) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	visitScalars(tree, func(value any) {
		switch value := value.(type) {
		case string:
			s.addText(value)
		case json.Number:
			s.addText(string(value))
		}
	})
}

func (s *seenValues) addText(text string) {
	if len(text) < fragmentBytes || len(text) > seenValueBytesMax {
		return
	}

	if s.generations == nil || s.newestBytes >= generationBytes {
		s.generations = append(s.generations, map[string]bool{})
		s.newestBytes = 0
	}
	// The first generation stays, because a program most often keeps the values of its start.
	if len(s.generations) > generationsMax {
		s.generations = slices.Delete(s.generations, 1, 2)
	}

	newest := s.generations[len(s.generations)-1]
	if !newest[text] {
		// A part of an item would keep the whole item in memory.
		newest[strings.Clone(text)] = true
		s.newestBytes += entryBytes + len(text)
	}
}

func (s *seenValues) all() []any {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	var texts []any
	for _, generation := range s.generations {
		for text := range generation {
			texts = append(texts, text)
		}
	}
	return texts
}
