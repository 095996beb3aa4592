// Package items builds one tree of values from the items of a configuration. It performs no I/O.
//
// Publishers check an item with the parsers of the Rust SDK, so the tests compare each tree with theirs. No error
// repeats a value, because it may be a secret (C-11).
package items

import (
	"fmt"
	"maps"
	"slices"
)

// Layer holds the items of one namespace by their paths.
type Layer struct {
	Namespace string
	Items     map[string][]byte
}

// Error describes an invalid layer. Its text does not name the namespace.
type Error struct {
	Namespace string
	Err       error
}

func (e *Error) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// Trees merges the layers, of which later ones take precedence, for a reader that names these profiles.
//
// An unquoted value such as 0123 can mean a text or a number. The alternative tree has the meanings to try if the
// reader's type rejects the first (CF-11). A value is nil, a bool, a string, a json.Number, a []any or a
// map[string]any. An error is an [*Error].
func Trees(layers []Layer, profiles []string) (tree, alternative map[string]any, err error) {
	if tree, err = buildTree(layers, profiles, defaultReading); err != nil {
		return nil, nil, err
	}
	if alternative, err = buildTree(layers, profiles, alternativeReading); err != nil {
		return nil, nil, err
	}
	return tree, alternative, nil
}

func buildTree(layers []Layer, profiles []string, r reading) (map[string]any, error) {
	// The files at the root of all layers configure one application, so they share their settings.
	var rootDocuments []document
	var parsed [][]*item
	for _, layer := range layers {
		items, err := parseLayer(layer, r)
		if err != nil {
			return nil, &Error{layer.Namespace, err}
		}
		for _, item := range items {
			if len(item.place) == 0 {
				rootDocuments = append(rootDocuments, item.documents...)
			}
		}
		parsed = append(parsed, items)
	}

	tree := make(map[string]any)
	for index, items := range parsed {
		layerTree, err := assemble(items, profiles, rootDocuments)
		if err != nil {
			return nil, &Error{layers[index].Namespace, err}
		}
		overlay(tree, layerTree)
	}
	return tree, nil
}

func parseLayer(layer Layer, r reading) ([]*item, error) {
	var items []*item
	var size treeSize
	for _, path := range slices.Sorted(maps.Keys(layer.Items)) {
		item, err := parseItem(path, string(layer.Items[path]), r, &size)
		if err != nil {
			return nil, atPath(err, path)
		}
		items = append(items, item)
	}
	return items, nil
}

func atPath(err error, path string) error {
	return fmt.Errorf("%w path=%.*q", err, shownPathMax, path)
}

// assemble places the items of one layer in a tree.
func assemble(items []*item, profiles []string, rootDocuments []document) (map[string]any, error) {
	activeAtRoot, err := activate(profiles, rootDocuments)
	if err != nil {
		return nil, err
	}

	tree := make(map[string]any)
	var earlier []selectedItem
	for _, item := range items {
		active := activeAtRoot
		if len(item.place) > 0 {
			if active, err = activate(profiles, item.documents); err != nil {
				return nil, atPath(err, item.path)
			}
		}

		selected := selectedItem{item, item.merge(active)}
		if !selected.insertInto(tree) {
			return nil, selected.conflict(earlier)
		}
		earlier = append(earlier, selected)
	}
	return tree, nil
}

// selectedItem is an item with its value for one reader.
type selectedItem struct {
	*item
	value any
}

// insertInto returns false on a conflict: only objects can be merged, and only objects can have items below them.
func (s selectedItem) insertInto(tree map[string]any) bool {
	value := export(s.value)
	at := tree
	for index, name := range s.place {
		if at[name] == nil {
			at[name] = make(map[string]any)
		}
		below, isObject := at[name].(map[string]any)
		if !isObject {
			return false
		}

		// An empty object is a free place, which may take any value.
		if index == len(s.place)-1 && !s.isFolder && len(below) == 0 {
			at[name] = value
			return true
		}
		at = below
	}

	// A YAML file may consist of comments.
	if value == nil && s.isFolder {
		return true
	}
	if overrides(at, value) {
		return false
	}
	overlay(at, value)
	return true
}

// conflict names the earlier item that keeps this one from its place.
func (s selectedItem) conflict(earlier []selectedItem) error {
	own := make(map[string]any)
	if s.insertInto(own) {
		for _, other := range earlier {
			if theirs := make(map[string]any); other.insertInto(theirs) && overrides(theirs, own) {
				return fmt.Errorf("item conflicts with another one, because a path has either one value or items below it; "+
					"change or remove one of them path=%.*q other=%.*q", shownPathMax, s.path, shownPathMax, other.path)
			}
		}
	}
	return fmt.Errorf("item `_` of a folder must be an object path=%.*q", shownPathMax, s.path)
}

// overlay merges objects key by key, within base. Any other value is replaced.
func overlay(base, over any) any {
	baseMap, isBaseMap := base.(map[string]any)
	overMap, isOverMap := over.(map[string]any)
	if !isBaseMap || !isOverMap {
		return over
	}

	for key, value := range overMap {
		baseMap[key] = overlay(baseMap[key], value)
	}
	return baseMap
}

// overrides reports whether overlay would discard a value of base.
func overrides(base, over any) bool {
	baseMap, isBaseMap := base.(map[string]any)
	overMap, isOverMap := over.(map[string]any)
	if !isBaseMap || !isOverMap {
		return base != nil
	}

	// One large item may be compared with thousands of small ones.
	smaller := overMap
	if len(baseMap) < len(overMap) {
		smaller = baseMap
	}
	for key := range smaller {
		if value, isSet := overMap[key]; isSet && overrides(baseMap[key], value) {
			return true
		}
	}
	return false
}
