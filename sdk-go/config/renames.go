package config

import (
	"fmt"
	"maps"
	"slices"
)

// checkRenames fails if next drops a value that the model has read in old, and adds one for which the model has no
// field. Such a mistyped name would silently leave a field with its default (CF-12).
func checkRenames[T any](old, next *parsed[T]) error {
	ignored := slices.DeleteFunc(slices.Clone(next.unused), func(path string) bool { return slices.Contains(old.unused, path) })
	if len(ignored) == 0 {
		return nil
	}

	before, after := map[string]bool{}, map[string]bool{}
	collectPaths(before, "", old.tree, old.unused, true)
	collectPaths(after, "", next.tree, nil, true)
	added := slices.IndexFunc(ignored, func(path string) bool {
		_, existed := before[path]
		_, exists := after[path]
		return exists && !existed
	})
	for _, path := range slices.Sorted(maps.Keys(before)) {
		if _, remains := after[path]; added >= 0 && before[path] && !remains {
			return fmt.Errorf("the release removes a value in use, and adds one that the model has no field for; "+
				"correct the name, or run config retry if that is meant removed=%q added=%q", path, ignored[added])
		}
	}
	return nil
}

// collectPaths adds the path of each key, and whether the model reads a value there. An object counts by the values
// within it, and a list as one value.
func collectPaths(paths map[string]bool, parent string, object map[string]any, unused []string, isRead bool) {
	for key, value := range object {
		path := joinPath(parent, key)
		inner, _ := value.(map[string]any)
		hasField := isRead && !slices.Contains(unused, path)
		paths[path] = hasField && len(inner) == 0
		collectPaths(paths, path, inner, unused, hasField)
	}
}
