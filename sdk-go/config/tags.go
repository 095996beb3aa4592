package config

import (
	"net"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// The tags and methods of Go's usual configuration libraries. Each is either honoured or refused (CF-12).
var (
	nameTags    = []string{"json", "yaml", "toml", "mapstructure", "koanf", "fig", "hcl", "ini", "properties"}
	defaultTags = []string{"default", "envDefault", "env-default"}
	// requiredTags take the value "true".
	requiredTags   = []string{"required", "env-required"}
	validationTags = []string{"validate", "valid", "binding"}
	refusedTags    = []string{"env", "envconfig", "envPrefix", "env-prefix", "split_words", "ignored", "conf", "flag"}

	// neutralOptions only affect encoding, or describe what the reader does anyway.
	neutralOptions = []string{"", "omitempty", "omitzero", "flow", "multiline", "commented", "attr"}

	replacements = map[reflect.Type]string{
		reflect.TypeFor[net.IPNet]():        "netip.Prefix",
		reflect.TypeFor[net.HardwareAddr](): "string",
		reflect.TypeFor[time.Location]():    "string",
	}
)

// tags is what the declaration of a field says about it.
type tags struct {
	// names is empty if the field takes no value of its own.
	names []string
	// inlined is the struct whose fields count as those of its parent, or nil.
	inlined reflect.Type
	// defaults has the distinct default values. More than one is an error.
	defaults   []string
	isRequired bool
	// isOptional leaves a missing section as it is, as go-zero does.
	isOptional bool
	// isQuoted is the option "string".
	isQuoted bool
	// unsupported has the names of the tags and options that would have no effect.
	unsupported []string
}

func tagsOf(declared reflect.StructField) tags {
	var t tags
	var isSkipped, wantsInline bool
	for _, key := range nameTags {
		tag := declared.Tag.Get(key)
		if tag == "-" {
			isSkipped = true
			// If another tag names the field, the two contradict each other. Only json:"-" often just hides a secret.
			if key != "json" {
				t.unsupported = append(t.unsupported, key+":-")
			}
			continue
		}

		name, options, _ := strings.Cut(tag, ",")
		if name != "" {
			t.names = append(t.names, name)
		}
		for option := range strings.SplitSeq(options, ",") {
			// In TOML, inline only selects how a table is printed.
			if option == "inline" || option == "squash" {
				wantsInline = wantsInline || key != "toml"
			} else {
				t.addOption(strings.TrimSpace(option))
			}
		}
	}
	t.addOtherTags(declared.Tag)

	inner := declared.Type
	if inner.Kind() == reflect.Pointer {
		inner = inner.Elem()
	}
	isNamed := len(t.names) > 0
	canInline := !isNamed && inner.Kind() == reflect.Struct

	switch {
	case isSkipped && !isNamed && !wantsInline:
	case canInline && (declared.Anonymous || wantsInline && declared.IsExported()):
		t.inlined = inner
	case !declared.IsExported():
		t.names = nil
	case !isNamed:
		t.names = []string{declared.Name}
	}
	if wantsInline && t.inlined == nil {
		t.unsupported = append(t.unsupported, "inline")
	}
	return t
}

func (t *tags) addOption(option string) {
	name, value, hasValue := strings.Cut(option, "=")
	switch {
	case name == "default" && hasValue:
		t.defaults = append(t.defaults, value)
	case option == "required":
		t.isRequired = true
	case option == "optional":
		t.isOptional = true
	case option == "string":
		t.isQuoted = true
	case !slices.Contains(neutralOptions, option):
		t.unsupported = append(t.unsupported, name)
	}
}

func (t *tags) addOtherTags(tag reflect.StructTag) {
	for _, key := range presentTags(tag, defaultTags) {
		t.defaults = append(t.defaults, tag.Get(key))
	}
	t.defaults = slices.Compact(t.defaults)
	// Some libraries take the dash as a value, and others as no default.
	if slices.ContainsFunc(defaultTags, func(key string) bool { return tag.Get(key) == "-" }) {
		t.unsupported = append(t.unsupported, "default:-")
	}

	isTrue := func(key string) bool { return tag.Get(key) == "true" }
	if tag.Get("config") == "required" || slices.ContainsFunc(requiredTags, isTrue) {
		t.isRequired = true
	}
	t.unsupported = append(t.unsupported, presentTags(tag, refusedTags)...)
}

func presentTags(tag reflect.StructTag, keys []string) []string {
	isAbsent := func(key string) bool { return tag.Get(key) == "" || tag.Get(key) == "-" }
	return slices.DeleteFunc(slices.Clone(keys), isAbsent)
}

// modelCheck finds the tags and types that would have no effect, in any struct that a configuration can reach.
type modelCheck struct {
	hasValidator bool
	visited      map[reflect.Type]bool
}

func checkModel(model reflect.Type, hasValidator bool) error {
	// go-zero calls this method after loading.
	validates := reflect.TypeFor[interface{ Validate() error }]()
	if !hasValidator && (model.Implements(validates) || reflect.PointerTo(model).Implements(validates)) {
		return store.Invalid("method Validate would have no effect, call it in WithValidator type=%q", model)
	}
	return modelCheck{hasValidator, map[reflect.Type]bool{}}.checkType(model)
}

func (c modelCheck) checkType(model reflect.Type) error {
	if c.visited[model] {
		return nil
	}
	c.visited[model] = true
	if parsesItself(model) {
		return refuseTags(reflect.StructField{Type: model}, "its outer type parses itself", map[reflect.Type]bool{})
	}

	if replacement, isRefused := replacements[model]; isRefused {
		return store.Invalid("unsupported type, use %s type=%q", replacement, model)
	}
	if parser := foreignParser(model); parser != "" {
		return store.Invalid("method %s would have no effect, add UnmarshalText or UnmarshalJSON type=%q", parser, model)
	}

	switch model.Kind() {
	case reflect.Map:
		if err := c.checkType(model.Key()); err != nil {
			return err
		}
		return c.checkType(model.Elem())
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return c.checkType(model.Elem())
	case reflect.Struct:
		var taken []string
		for declared := range model.Fields() {
			if err := c.checkField(declared); err != nil {
				return err
			}

			names := tagsOf(declared).names
			if slices.ContainsFunc(names, func(name string) bool { return slices.Contains(taken, name) }) {
				return store.Invalid("two fields have the same name in their tags, rename one field=%q", declared.Name)
			}
			taken = append(taken, names...)
		}
		return checkShadowed(model, nil, fieldsOf(model), nil)
	}
	return nil
}

// foreignParser returns the name of a method with which another library would parse this type, or "".
func foreignParser(model reflect.Type) string {
	pointer := reflect.PointerTo(model)
	// With a name that is not a constant, the linker would keep every method of the application.
	_, hasYAML := pointer.MethodByName("UnmarshalYAML")
	_, hasJSONFrom := pointer.MethodByName("UnmarshalJSONFrom")

	switch {
	case hasYAML:
		return "UnmarshalYAML"
	case hasJSONFrom:
		return "UnmarshalJSONFrom"
	case pointer.Implements(reflect.TypeFor[interface{ UnmarshalTOML(any) error }]()):
		return "UnmarshalTOML"
	case pointer.Implements(reflect.TypeFor[interface{ UnmarshalMapstructure(any) error }]()):
		return "UnmarshalMapstructure"
	case pointer.Implements(reflect.TypeFor[interface{ Decode(string) error }]()):
		return "Decode"
	case pointer.Implements(reflect.TypeFor[interface{ SetValue(string) error }]()):
		return "SetValue"
	}
	return ""
}

func (c modelCheck) checkField(declared reflect.StructField) error {
	t := tagsOf(declared)
	takesValue := len(t.names) > 0
	hasDefault := len(t.defaults) > 0
	validations := presentTags(declared.Tag, validationTags)
	refuse := func(why string) error { return store.Invalid("%s field=%q", why, declared.Name) }

	switch tag := declared.Tag.Get("config"); {
	case tag != "" && tag != "required":
		return store.Invalid(`unknown tag config, write config:"required" or remove it field=%q tag=%q`, declared.Name, tag)
	case !takesValue && (t.isRequired || hasDefault):
		return refuse("embedded, unexported or skipped field cannot be required or have a default, remove that tag")
	case !takesValue && t.inlined == nil:
		return nil
	case hasDefault && declared.Type.Kind() == reflect.Slice && !parsesItself(declared.Type):
		return refuse("a slice cannot have its default in a tag, use WithDefaults")
	case len(t.unsupported) > 0:
		return store.Invalid("unsupported tag or option, remove it and use WithDefaults or WithValidator field=%q tag=%q",
			declared.Name, t.unsupported[0])
	case len(validations) > 0 && !c.hasValidator:
		return refuse("tag " + validations[0] + " would have no effect, call your validation library in WithValidator")
	case declared.Type.Kind() == reflect.Pointer && !declared.IsExported():
		return refuse("embedded pointer to an unexported struct cannot be set, embed the struct itself")
	case len(t.defaults) > 1:
		return refuse("field has different defaults, keep one")
	case hasDefault:
		trial := converter{fields: map[reflect.Type][]field{}}
		trial.fill(reflect.New(declared.Type).Elem(), defaultNode(declared.Name, t.defaults[0]))
		if len(trial.faults) > 0 {
			return store.Invalid("default does not fit its field, fix it or use WithDefaults: %s", trial.faults[0])
		}
	}
	return c.checkType(declared.Type)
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
		switch t := tagsOf(declared); {
		case t.inlined != nil:
			err = checkShadowed(t.inlined, path, used, append(parents, model))
		case !isUsed && (t.isRequired || len(t.defaults) > 0):
			err = store.Invalid("tag has no effect because another field has taken the name, remove it field=%q", declared.Name)
		case len(t.names) > 0 && !isUsed:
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
