package config

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// field is a field of a struct that can take a value of the tree.
type field struct {
	name string
	// index leads to the field through the embedded structs.
	index      []int
	isRequired bool
	// isQuoted is the option "string" of the tag json.
	isQuoted bool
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
			tag := declared.Tag.Get("json")
			tagName, options, _ := strings.Cut(tag, ",")
			name := cmp.Or(tagName, declared.Name)
			index := slices.Concat(parent.Index, declared.Index)

			// Reflection cannot set an embedded pointer to an unexported type.
			inner := declared.Type
			if inner.Kind() == reflect.Pointer && declared.IsExported() {
				inner = inner.Elem()
			}
			isTaken := slices.ContainsFunc(fields, func(other field) bool { return other.name == name })

			switch {
			case tag == "-":
			case declared.Anonymous && tagName == "" && inner.Kind() == reflect.Struct:
				queue = append(queue, reflect.StructField{Type: inner, Index: index})
			case declared.IsExported() && !isTaken:
				fields = append(fields, field{
					name:       name,
					index:      index,
					isRequired: declared.Tag.Get("config") == "required",
					isQuoted:   slices.Contains(strings.Split(options, ","), "string"),
					isSection:  declared.Type.Kind() == reflect.Struct && !parsesItself(declared.Type),
				})
			}
		}
	}
	return fields
}

// checkTags rejects a tag config that would have no effect, in any struct that a configuration can reach.
func checkTags(model reflect.Type, visited map[reflect.Type]bool) error {
	if visited[model] {
		return nil
	}
	visited[model] = true
	if parsesItself(model) {
		return refuseTags(reflect.StructField{Type: model}, "its outer type parses itself", map[reflect.Type]bool{})
	}

	switch model.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return checkTags(model.Elem(), visited)
	case reflect.Struct:
		for declared := range model.Fields() {
			if err := checkField(declared, visited); err != nil {
				return err
			}
		}
		return checkShadowed(model, nil, fieldsOf(model), nil)
	}
	return nil
}

// checkShadowed rejects the tags of each field whose name another field has taken. The index leads to the model
// through its parents, which embed it.
func checkShadowed(model reflect.Type, index []int, used []field, parents []reflect.Type) error {
	if slices.Contains(parents, model) {
		return nil
	}
	for declared := range model.Fields() {
		path := slices.Concat(index, declared.Index)
		isUsed := slices.ContainsFunc(used, func(f field) bool { return slices.Equal(f.index, path) })

		var err error
		switch inner, isInlined, takesValue := roleOf(declared); {
		case isInlined:
			err = checkShadowed(inner, path, used, append(parents, model))
		case takesValue && !isUsed:
			err = refuseTags(declared, "another field has taken the name "+declared.Name, map[reflect.Type]bool{})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// refuseTags rejects any tag config on or within a field.
func refuseTags(declared reflect.StructField, reason string, visited map[reflect.Type]bool) error {
	if declared.Tag.Get("config") != "" {
		return store.Invalid("tag config has no effect because %s, change the field or remove the tag field=%q", reason, declared.Name)
	}
	if visited[declared.Type] {
		return nil
	}
	visited[declared.Type] = true

	switch declared.Type.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return refuseTags(reflect.StructField{Type: declared.Type.Elem()}, reason, visited)
	case reflect.Struct:
		for inner := range declared.Type.Fields() {
			if err := refuseTags(inner, reason, visited); err != nil {
				return err
			}
		}
	}
	return nil
}

// roleOf returns the type of a field without its pointer, and how the field takes part in a configuration.
func roleOf(declared reflect.StructField) (inner reflect.Type, isInlined, takesValue bool) {
	inner = declared.Type
	if inner.Kind() == reflect.Pointer {
		inner = inner.Elem()
	}
	jsonTag := declared.Tag.Get("json")
	tagName, _, _ := strings.Cut(jsonTag, ",")
	isInlined = declared.Anonymous && tagName == "" && inner.Kind() == reflect.Struct
	takesValue = declared.IsExported() && jsonTag != "-" && !isInlined
	return inner, isInlined, takesValue
}

func checkField(declared reflect.StructField, visited map[reflect.Type]bool) error {
	inner, isInlined, takesValue := roleOf(declared)
	isPointer := declared.Type.Kind() == reflect.Pointer

	switch tag := declared.Tag.Get("config"); {
	case tag != "" && tag != "required":
		return store.Invalid(`unknown tag config, write config:"required" or remove it field=%q tag=%q`, declared.Name, tag)
	case tag != "" && !takesValue:
		return store.Invalid("embedded, unexported or skipped field cannot be required, remove its tag config field=%q",
			declared.Name)
	case isInlined && isPointer && !declared.IsExported():
		return store.Invalid("embedded pointer to an unexported struct cannot be set, embed the struct itself field=%q",
			declared.Name)
	case isInlined || takesValue:
		return checkTags(inner, visited)
	}
	return nil
}

// findField returns the index of the field with this name, or else with this name in another case, or -1.
func findField(fields []field, name string) int {
	if exact := slices.IndexFunc(fields, func(f field) bool { return f.name == name }); exact >= 0 {
		return exact
	}
	return slices.IndexFunc(fields, func(f field) bool { return strings.EqualFold(f.name, name) })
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
