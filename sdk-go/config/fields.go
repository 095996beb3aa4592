package config

import (
	"reflect"
	"slices"
	"strings"

	"github.com/folkmoot/folkmoot/sdk-go/internal/items"
)

// field is a field of a struct that can take a value of the tree.
type field struct {
	tags
	// index leads to the field through the embedded structs.
	index []int
	// isSection is set for a struct whose own fields take the values.
	isSection bool
}

// fieldsOf returns the exported fields, also those of embedded structs. Of two with one name, the outer one counts.
func fieldsOf(outer reflect.Type) []field {
	var fields []field
	visited := map[reflect.Type]bool{}

	for queue := []reflect.StructField{{Type: outer}}; len(queue) > 0; queue = queue[1:] {
		parent := queue[0]
		if visited[parent.Type] {
			continue
		}
		visited[parent.Type] = true

		for declared := range parent.Type.Fields() {
			t := tagsOf(declared)
			index := slices.Concat(parent.Index, declared.Index)
			t.names = slices.DeleteFunc(t.names, func(name string) bool { return findExact(fields, name) >= 0 })
			// Reflection cannot set an embedded pointer to an unexported type.
			canSet := declared.IsExported() || declared.Type.Kind() != reflect.Pointer

			switch {
			case canSet && t.inlined != nil:
				queue = append(queue, reflect.StructField{Type: t.inlined, Index: index})
			case len(t.names) > 0:
				isSection := declared.Type.Kind() == reflect.Struct && !parsesItself(declared.Type) && !t.isOptional
				fields = append(fields, field{t, index, isSection})
			}
		}
	}
	return fields
}

// defaultNode reads the default in a tag like a plain item.
func defaultNode(path, text string) node {
	value, alternative := items.Plain(text)
	return node{path, value, alternative, func(any) {}}
}

// findField returns the index of the field with this name, or else with this name in another case, or -1.
func findField(fields []field, name string) int {
	if exact := findExact(fields, name); exact >= 0 {
		return exact
	}
	matches := func(other string) bool { return strings.EqualFold(other, name) }
	return slices.IndexFunc(fields, func(f field) bool { return slices.ContainsFunc(f.names, matches) })
}

func findExact(fields []field, name string) int {
	return slices.IndexFunc(fields, func(f field) bool { return slices.Contains(f.names, name) })
}

// in returns the field within a value of its struct, ready to be set.
func (f field) in(value reflect.Value) reflect.Value {
	for _, step := range f.index {
		if value.Kind() == reflect.Pointer {
			value = unshare(value)
		}
		value = value.Field(step)
	}
	return value
}
