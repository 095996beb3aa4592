package items

import "slices"

// ordered is a map that keeps the order of its keys. Its zero value is empty.
type ordered[V any] struct {
	keys   []string
	values map[string]V
}

// object is a parsed object. Its order decides between the spellings of a property when documents are merged.
type object = ordered[any]

func (o *ordered[V]) has(key string) bool {
	_, exists := o.values[key]
	return exists
}

// set reports whether the key is new. An existing key keeps its position.
func (o *ordered[V]) set(key string, value V) bool {
	if o.values == nil {
		o.values = make(map[string]V)
	}
	isNew := !o.has(key)
	if isNew {
		o.keys = append(o.keys, key)
	}
	o.values[key] = value
	return isNew
}

func (o *ordered[V]) all(yield func(string, V) bool) {
	for _, key := range o.keys {
		if !yield(key, o.values[key]) {
			return
		}
	}
}

// edit replaces each value by the result of change, or removes it.
func (o *ordered[V]) edit(change func(key string, value V) (changed V, keep bool)) {
	for key, value := range o.all {
		if changed, keep := change(key, value); keep {
			o.values[key] = changed
		} else {
			delete(o.values, key)
		}
	}
	o.keys = slices.DeleteFunc(o.keys, func(key string) bool { return !o.has(key) })
}

// export returns a deep copy in which each object is a plain map.
func export(value any) any {
	switch value := value.(type) {
	case *object:
		copied := make(map[string]any, len(value.keys))
		for key, inner := range value.all {
			copied[key] = export(inner)
		}
		return copied
	case []any:
		copied := make([]any, len(value))
		for index, inner := range value {
			copied[index] = export(inner)
		}
		return copied
	}
	return value
}
