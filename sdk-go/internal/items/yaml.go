package items

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

const coreTagPrefix = "!!"

// An unquoted password that begins with ! is a tag, too, so an error names only these.
var wellKnownTags = []string{"!include", "!import", "!env", "!ref", "!secret", "!vault"}

type nodeKind int

const (
	scalarNode nodeKind = iota
	sequenceNode
	mappingNode
)

// node is a part of a YAML document. Aliases share the node of their anchor.
type node struct {
	kind nodeKind
	text string
	// isPlain is set if the text selects the type, because it has neither quotes nor the tag !!str.
	isPlain  bool
	elements []*node
	entries  ordered[entry]
}

type entry struct {
	key, value *node
	// isInherited is set if a key << has added the entry.
	isInherited bool
}

// parseYAML returns the documents that have content.
func parseYAML(src *source) ([]content, error) {
	src.text = unixLineBreaks.Replace(src.text)
	loader, err := newYAMLLoader(src)
	if err != nil {
		return nil, err
	}

	var contents []content
	for {
		root, err := loader.nextDocument()
		if err == io.EOF {
			return contents, nil
		}
		if err != nil {
			return nil, err
		}

		value, err := root.read(src.reading)
		if err != nil {
			return nil, err
		}
		if value == nil {
			continue
		}

		settings, err := root.readEntries(springReading, mayBeSetting)
		if err != nil {
			return nil, err
		}
		contents = append(contents, content{value, *settings})
		if len(contents) > documentsMax {
			return nil, errTooManyDocuments
		}
	}
}

func (n *node) read(r reading) (any, error) {
	switch {
	case n.kind == mappingNode:
		return n.readEntries(r, func(string) bool { return true })
	case n.isPlain:
		return readYAML(n.text, r)
	case n.kind == scalarNode:
		return n.text, nil
	}

	list := make([]any, len(n.elements))
	for index, element := range n.elements {
		value, err := element.read(r)
		if err != nil {
			return nil, err
		}
		list[index] = value
	}
	return list, nil
}

func (n *node) readEntries(r reading, isWanted func(key string) bool) (*object, error) {
	values := new(object)
	for name, entry := range n.entries.all {
		if !isWanted(name) {
			continue
		}
		if r == springReading && entry.key.isPlain {
			if converted, isTyped := springValue(name); isTyped {
				name = "[" + converted + "]"
			}
		}

		value, err := entry.value.read(r)
		if err != nil {
			return nil, err
		}
		if !values.set(name, value) {
			return nil, errors.New("two keys are the same number or boolean for Spring, put them in quotes")
		}
	}
	return values, nil
}

// addEntry adds to a mapping. Its own values take precedence over inherited ones.
func (n *node) addEntry(key, value *node) error {
	if key.kind != scalarNode {
		return errors.New("key is a list or a mapping; put a text that begins with [ or { in quotes")
	}
	if key.isPlain && key.text == "<<" {
		return n.inherit(value)
	}

	if old, exists := n.entries.values[key.text]; old.isInherited {
		key = old.key
	} else if exists {
		return errDuplicateKey
	}
	n.entries.set(key.text, entry{key: key, value: value})
	return nil
}

// inherit expands the value of a key <<. Earlier sources take precedence.
func (n *node) inherit(value *node) error {
	sources := []*node{value}
	if value.kind == sequenceNode {
		sources = value.elements
	}

	for _, source := range sources {
		if source.kind != mappingNode {
			return errors.New("key << needs a mapping or a list of mappings")
		}
		for name, entry := range source.entries.all {
			if !n.entries.has(name) {
				entry.isInherited = true
				n.entries.set(name, entry)
			}
		}
	}
	return nil
}

// applyTag accepts !!str for any scalar, and otherwise only the tag that the node would have anyway.
func (n *node) applyTag(tag string) error {
	const unsupported = "YAML tag is not supported, remove it or quote the value"

	switch {
	case tag == coreTagPrefix+"str" && n.kind == scalarNode:
		n.isPlain = false
	case tag == coreTagPrefix+n.impliedTag():
		n.isPlain = n.kind == scalarNode
	case slices.Contains(wellKnownTags, lowerASCII(tag)):
		return fmt.Errorf("%s tag=%s", unsupported, tag)
	default:
		return errors.New(unsupported)
	}
	return nil
}

func (n *node) impliedTag() string {
	value, err := coreValue(n.text)
	number, isNumber := value.(json.Number)
	switch {
	case n.kind == sequenceNode:
		return "seq"
	case n.kind == mappingNode:
		return "map"
	case err != nil, value == n.text:
		return "str"
	case value == nil:
		return "null"
	case !isNumber:
		return "bool"
	case strings.ContainsAny(number.String(), ".e"):
		return "float"
	}
	return "int"
}
