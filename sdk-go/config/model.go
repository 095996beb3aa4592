package config

import (
	"cmp"
	"encoding"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/items"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	unusedNamesMax = 100
	// faultsMax is the number of faults that an error lists.
	faultsMax = 10
	// pathCharsMax shortens a path in an error or a warning.
	pathCharsMax = 200

	octalAdvice = "a number with a leading zero could be octal or decimal, so write it like 0o400 or 400"
)

// node is a place in the tree, with both readings of its value (CF-11).
type node struct {
	path        string
	value       any
	alternative any
	// replace changes the value in the tree.
	replace func(any)
}

func (n node) member(key string) node {
	object, _ := n.value.(map[string]any)
	alternative, _ := n.alternative.(map[string]any)
	return node{joinPath(n.path, key), object[key], alternative[key], func(value any) { object[key] = value }}
}

func (n node) element(index int) node {
	list := n.value.([]any)
	element := node{path: joinPath(n.path, strconv.Itoa(index)), value: list[index]}
	element.replace = func(value any) { list[index] = value }
	if alternative, _ := n.alternative.([]any); index < len(alternative) {
		element.alternative = alternative[index]
	}
	return element
}

// converter fills a value of the caller's type from a tree. Package encoding/json cannot do that: it has neither a
// second reading nor a list of unused names, and its errors quote values.
//
// The converter copies each map and pointer before it writes to it, because all configurations share the defaults.
type converter struct {
	fields     map[reflect.Type][]field
	faults     []string
	faultPaths []string
	unused     []string
}

// convert returns the defaults with the values of the tree, and the paths for which the type has no field. It leaves
// the selected readings in the tree.
func convert[T any](defaults T, tree, alternative map[string]any) (*T, []string, error) {
	c := converter{fields: map[reflect.Type][]field{}}
	c.fill(reflect.ValueOf(&defaults).Elem(), node{value: tree, alternative: alternative})
	if len(c.faults) > 0 {
		cause := errors.New(strings.Join(c.faults, "; "))
		return nil, nil, &applicationError{"invalid configuration", c.faultPaths, cause}
	}
	return &defaults, c.unused, nil
}

func (c *converter) fault(at node, why string) {
	if len(c.faults) < faultsMax {
		path := shorten(at.path, pathCharsMax)
		c.faults = append(c.faults, fmt.Sprintf("%s path=%q", why, path))
		c.faultPaths = append(c.faultPaths, path)
	}
}

func (c *converter) fill(target reflect.Value, from node) {
	if len(c.faults) == faultsMax {
		return
	}

	kind := target.Kind()
	_, isList := from.value.([]any)
	switch {
	case from.value == nil && isNullable(kind):
		target.SetZero()
	case from.value == nil:
		c.fault(from, "expected a value, found null")
	case kind == reflect.Pointer:
		c.fill(unshare(target), from)
	case target.Type() == reflect.TypeFor[time.Time]():
		c.fillTime(target, from)
	case parsesItself(target.Type()):
		if err := eitherReading(unmarshal, target, from); err != nil {
			c.fault(from, err.Error())
		}
	case kind == reflect.Interface && target.NumMethod() == 0:
		c.fillAny(target, from)
	case kind == reflect.Struct:
		c.fillStruct(target, from)
	case kind == reflect.Map:
		c.fillMap(target, from)
	case isList && (kind == reflect.Slice || kind == reflect.Array):
		c.fillList(target, from)
	default:
		if err := eitherReading(setScalar, target, from); err != nil {
			c.fault(from, err.Error())
		}
	}
}

// fillAny merges an object into a default that is a map or a struct. Any other value replaces the default.
func (c *converter) fillAny(target reflect.Value, from node) {
	_, isObject := from.value.(map[string]any)
	preset := target.Elem()
	kind := reflect.Indirect(preset).Kind()
	if !isObject || (kind != reflect.Map && kind != reflect.Struct) {
		target.Set(reflect.ValueOf(cloneTree(from.value)))
		return
	}

	merged := reflect.New(preset.Type()).Elem()
	merged.Set(preset)
	c.fill(merged, from)
	target.Set(merged)
}

// fillTime also accepts a space after the date, and lower case. TOML and RFC 3339 allow both, but Go's parser does not.
func (c *converter) fillTime(target reflect.Value, from node) {
	text, _ := from.value.(string)
	instant, err := time.Parse(time.RFC3339, strings.ToUpper(strings.Replace(text, " ", "T", 1)))
	if err != nil {
		c.fault(from, "expected a date with a time and an offset, such as 2006-01-02T15:04:05Z")
	}
	target.Set(reflect.ValueOf(instant))
}

func (c *converter) fillStruct(target reflect.Value, from node) {
	object, isObject := from.value.(map[string]any)
	if !isObject && from.value != nil {
		c.fault(from, "expected an object")
		return
	}
	fields, isKnown := c.fields[target.Type()]
	if !isKnown {
		fields = fieldsOf(target.Type())
		c.fields[target.Type()] = fields
	}

	isSet := make([]bool, len(fields))
	for _, key := range slices.Sorted(maps.Keys(object)) {
		member := from.member(key)
		index := findField(fields, key)
		switch {
		case index < 0:
			if len(c.unused) < unusedNamesMax {
				c.unused = append(c.unused, shorten(member.path, pathCharsMax))
			}
		case member.value == nil:
			// A null is no value, so the default stays.
		case isSet[index]:
			c.fault(member, "another name sets the same field, remove one")
		default:
			isSet[index] = true
			if text, isText := member.value.(string); isText && fields[index].isQuoted {
				member.alternative = literal(text)
			}
			c.fill(fields[index].in(target), member)
		}
	}

	for index, field := range fields {
		switch {
		case isSet[index]:
		case len(field.defaults) > 0:
			// A value from WithDefaults takes precedence.
			if value := field.in(target); value.IsZero() {
				c.fill(value, defaultNode(joinPath(from.path, field.names[0]), field.defaults[0]))
			}
		case field.isRequired:
			c.fault(from.member(field.names[0]), "required value is missing")
		case field.isSection:
			// A missing section may have required fields and defaults.
			c.fillStruct(field.in(target), node{path: joinPath(from.path, field.names[0])})
		}
	}
}

func (c *converter) fillMap(target reflect.Value, from node) {
	object, isObject := from.value.(map[string]any)
	if !isObject {
		c.fault(from, "expected an object")
		return
	}

	merged := reflect.MakeMap(target.Type())
	for key, value := range target.Seq2() {
		merged.SetMapIndex(key, value)
	}
	for _, name := range slices.Sorted(maps.Keys(object)) {
		member := from.member(name)
		key := reflect.New(target.Type().Key()).Elem()
		c.fill(key, node{member.path, name, literal(name), func(any) {}})

		value := reflect.New(target.Type().Elem()).Elem()
		if preset := target.MapIndex(key); preset.IsValid() {
			value.Set(preset)
		}
		c.fill(value, member)
		merged.SetMapIndex(key, value)
	}
	target.Set(merged)
}

func (c *converter) fillList(target reflect.Value, from node) {
	length := len(from.value.([]any))
	target.SetZero()
	if target.Kind() == reflect.Slice {
		target.Set(reflect.MakeSlice(target.Type(), length, length))
	}
	if target.Len() != length {
		c.fault(from, fmt.Sprintf("expected a list of %d values", target.Len()))
		return
	}
	for index := range length {
		c.fill(target.Index(index), from.element(index))
	}
}

// eitherReading sets the target to the first reading that fits. If neither does, the error has both reasons.
func eitherReading(set func(reflect.Value, any) error, target reflect.Value, from node) error {
	err := set(target, from.value)
	if err == nil {
		return nil
	}
	if text, _ := from.value.(string); items.IsAmbiguousOctal(text) {
		return fmt.Errorf("%w; %s", err, octalAdvice)
	}
	if _, isScalar := scalarText(from.alternative); !isScalar || from.alternative == from.value {
		return err
	}

	second := set(target, from.alternative)
	switch {
	case second == nil:
		// Trees are compared to find changes: 1.1 and 1.10 are one number, but two texts.
		from.replace(from.alternative)
		return nil
	case fmt.Sprint(second) == fmt.Sprint(err):
		return err
	}
	return fmt.Errorf("%w (or, as %s: %w)", err, kindOf(from.alternative), second)
}

func kindOf(scalar any) string {
	switch scalar.(type) {
	case string:
		return "a string"
	case bool:
		return "a boolean"
	}
	return "a number"
}

// setScalar sets a single value. Its errors never repeat the value.
func setScalar(target reflect.Value, value any) error {
	number, _ := value.(json.Number)
	text, isText := value.(string)
	truth, isBool := value.(bool)
	kind := target.Kind()

	switch {
	case target.Type() == reflect.TypeFor[time.Duration]():
		duration, err := time.ParseDuration(cmp.Or(text, string(number)))
		target.SetInt(int64(duration))
		return expect(err == nil, "a duration with a unit, such as 1m30s")
	case target.Type() == reflect.TypeFor[json.Number]():
		target.SetString(string(number))
		return expect(number != "", "a number")
	case kind == reflect.String:
		target.SetString(text)
		return expect(isText, "a text")
	case kind == reflect.Bool:
		target.SetBool(truth)
		return expect(isBool, "true or false")
	case target.CanInt():
		integer, err := strconv.ParseInt(string(number), 10, target.Type().Bits())
		target.SetInt(integer)
		return expect(err == nil, "an integer that fits "+kind.String())
	case target.CanUint():
		integer, err := strconv.ParseUint(string(number), 10, target.Type().Bits())
		target.SetUint(integer)
		return expect(err == nil, "an integer that fits "+kind.String())
	case target.CanFloat():
		fraction, err := strconv.ParseFloat(string(number), target.Type().Bits())
		target.SetFloat(fraction)
		return expect(err == nil, "a number that fits "+kind.String())
	case kind == reflect.Slice && target.Type().Elem().Kind() == reflect.Uint8:
		decoded, err := base64.StdEncoding.DecodeString(text)
		target.SetBytes(decoded)
		return expect(isText && err == nil, "a text in Base64")
	case kind == reflect.Slice || kind == reflect.Array:
		return errors.New("expected a list")
	default:
		return fmt.Errorf("field cannot hold a value, change its type type=%s", target.Type())
	}
}

func expect(fits bool, description string) error {
	if fits {
		return nil
	}
	return errors.New("expected " + description)
}

// literal returns the number or boolean that a text spells in JSON, or nil.
func literal(text string) any {
	if text == "true" || text == "false" {
		return text == "true"
	}
	if _, err := strconv.ParseFloat(text, 64); err != nil || !json.Valid([]byte(text)) {
		return nil
	}
	return json.Number(text)
}

func parsesItself(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return t == reflect.TypeFor[url.URL]() ||
		pointer.Implements(reflect.TypeFor[json.Unmarshaler]()) ||
		pointer.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

// unmarshal runs the type's own parser. It begins with the zero value, because a default may hold shared memory.
func unmarshal(target reflect.Value, value any) error {
	target.SetZero()
	return withoutPanic(func() error {
		if parser, takesJSON := target.Addr().Interface().(json.Unmarshaler); takesJSON {
			return parser.UnmarshalJSON(encode(value))
		}
		text, isText := value.(string)
		if !isText {
			return errors.New("expected a text")
		}
		if address, isURL := target.Addr().Interface().(*url.URL); isURL {
			return expect(address.UnmarshalBinary([]byte(text)) == nil, "a URL")
		}
		return target.Addr().Interface().(encoding.TextUnmarshaler).UnmarshalText([]byte(text))
	})
}

// withoutPanic runs the caller's code. A panic becomes an error, because one release would end all readers at once.
func withoutPanic(call func() error) error {
	return store.WithoutGoexit(func() (err error) {
		defer func() {
			if cause := recover(); cause != nil {
				err = fmt.Errorf("panic: %v", cause)
			}
		}()
		return call()
	})
}

func isNullable(kind reflect.Kind) bool {
	return kind == reflect.Pointer || kind == reflect.Interface || kind == reflect.Map || kind == reflect.Slice
}

// unshare directs a pointer to a copy of its value, and returns that copy.
func unshare(pointer reflect.Value) reflect.Value {
	fresh := reflect.New(pointer.Type().Elem())
	if !pointer.IsNil() {
		fresh.Elem().Set(pointer.Elem())
	}
	pointer.Set(fresh)
	return fresh.Elem()
}
