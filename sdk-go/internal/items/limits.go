package items

import (
	"fmt"
	"strings"
)

// TreeBytesMax is the most memory that the parsed items of one namespace may count for.
const TreeBytesMax = 16 << 20

// These limits equal those of a publisher, so a reader accepts every release.
const (
	documentBytesMax = 700 << 10
	// openersMax bounds the characters in a document that can open an object or a list.
	openersMax   = 50_000
	documentsMax = 128
	// depthMax bounds the names in the path of an item, and in the key of a property.
	depthMax = 32

	// An item counts once for this many documents, because merging one visits the values of all earlier ones.
	documentsPerCount = 4
	// The counted memory of a value without its text, and the addition for an object or a list.
	valueBytes     = 64
	containerBytes = 512
)

// shownPathMax bounds the characters of a path in an error.
const shownPathMax = 256

var errTooManyDocuments = fmt.Errorf("item has more than %d documents, split it", documentsMax)

// checkDocument bounds the memory of a parser before it runs. The openers also count within texts.
func checkDocument(text, openers string) error {
	if len(text) > documentBytesMax {
		return fmt.Errorf("document is too large, split it bytes=%d limit=%d", len(text), documentBytesMax)
	}

	count := 0
	for _, opener := range openers {
		count += strings.Count(text, string(opener))
	}
	if count > openersMax {
		return fmt.Errorf("document is too large, split it characters=%q count=%d limit=%d", openers, count, openersMax)
	}
	return nil
}

// treeSize counts the bytes of parsed items.
type treeSize int64

// add fails if the items so far are too large.
func (s *treeSize) add(path string, storedBytes int, contents []content) error {
	var parsed treeSize
	for _, content := range contents {
		parsed += expandedSize(content.value, len(path))
	}
	weight := (len(contents) + documentsPerCount - 1) / documentsPerCount
	levels := strings.Count(path, "/") + 1

	// An item counts with at least its stored size: comments take no memory, but time to parse.
	*s += treeSize(containerBytes*levels) + max(parsed*treeSize(weight), treeSize(storedBytes))
	if *s > TreeBytesMax {
		return fmt.Errorf("configuration is too large when parsed, remove items or use several namespaces limit=%d",
			TreeBytesMax)
	}
	return nil
}

// expandedSize counts each value with its whole path, because changes and faults spell that out.
func expandedSize(value any, pathBytes int) treeSize {
	size := treeSize(valueBytes + pathBytes)
	switch value := value.(type) {
	case string:
		size += treeSize(len(value))
	case []any:
		size += containerBytes
		for _, inner := range value {
			size += expandedSize(inner, pathBytes+1)
		}
	case *object:
		size += containerBytes
		for key, inner := range value.all {
			size += expandedSize(inner, pathBytes+1+len(key))
		}
	}
	return size
}
