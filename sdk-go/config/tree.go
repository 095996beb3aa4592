package config

import (
	"encoding/json"
	"reflect"
	"slices"
	"strconv"
)

func joinPath(parent, name string) string {
	if parent == "" {
		return name
	}
	return parent + "/" + name
}

// scalarText returns the text of a string, a number or a boolean.
func scalarText(value any) (string, bool) {
	switch value := value.(type) {
	case string:
		return value, true
	case json.Number:
		return string(value), true
	case bool:
		return strconv.FormatBool(value), true
	}
	return "", false
}

func cloneTree(tree any) any {
	switch tree := tree.(type) {
	case map[string]any:
		clone := make(map[string]any, len(tree))
		for key, value := range tree {
			clone[key] = cloneTree(value)
		}
		return clone
	case []any:
		clone := make([]any, len(tree))
		for index, value := range tree {
			clone[index] = cloneTree(value)
		}
		return clone
	}
	return tree
}

// changedPaths returns the sorted paths at which two trees differ. A missing key counts as null.
func changedPaths(path string, old, next any) []string {
	oldObject, wasObject := old.(map[string]any)
	nextObject, isObject := next.(map[string]any)
	if !wasObject || !isObject {
		if reflect.DeepEqual(old, next) {
			return nil
		}
		return []string{path}
	}

	var paths []string
	for key := range oldObject {
		paths = append(paths, changedPaths(joinPath(path, key), oldObject[key], nextObject[key])...)
	}
	for key := range nextObject {
		if _, isCompared := oldObject[key]; !isCompared {
			paths = append(paths, changedPaths(joinPath(path, key), oldObject[key], nextObject[key])...)
		}
	}
	slices.Sort(paths)
	return paths
}

// shorten returns the first characters of a text.
func shorten(text string, charsMax int) string {
	for offset := range text {
		if charsMax == 0 {
			return text[:offset]
		}
		charsMax--
	}
	return text
}
