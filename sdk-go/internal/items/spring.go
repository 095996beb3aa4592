package items

import (
	"fmt"
	"strconv"
	"strings"
)

// spellingsMax bounds the spellings of one property that are kept when it is overridden. Each gets a copy of the value.
const spellingsMax = 4

var (
	withoutSeparators = strings.NewReplacer("-", "", "_", "")
	pointerEscapes    = strings.NewReplacer("~", "~0", "/", "~1")
)

// segment is one level in the name of a property.
type segment struct {
	text        string
	isBracketed bool
}

// index returns the position in a list that a segment such as [2] names. [02] names none.
func (s segment) index() (uint64, bool) {
	if !s.isBracketed || isPadded(s.text) {
		return 0, false
	}
	index, err := strconv.ParseUint(s.text, decimal, 64)
	return index, err == nil
}

// eachSegment splits a name such as a.b[0][c.d]. A bracket that is never closed is a part of the last segment.
func eachSegment(name string, visit func(segment)) {
	for {
		first, rest := cutSegment(name)
		visit(first)
		if rest == "" {
			return
		}
		name = strings.TrimPrefix(rest, ".")
	}
}

func cutSegment(name string) (first segment, rest string) {
	if !strings.HasPrefix(name, "[") {
		text, rest := splitBeforeAny(name, ".[")
		return segment{text: text}, rest
	}
	text, rest, isClosed := strings.Cut(name[1:], "]")
	if !isClosed {
		text = name
	}
	return segment{text: text, isBracketed: true}, rest
}

func segments(name string) []segment {
	var all []segment
	eachSegment(name, func(next segment) { all = append(all, next) })
	return all
}

func joinName(parent, key string) string {
	if parent == "" || strings.HasPrefix(key, "[") {
		return parent + key
	}
	return parent + "." + key
}

// uniform returns the form in which all spellings of a name are equal: a.max-size[0] becomes a/maxsize/0/.
func uniform(name string) string {
	var form strings.Builder
	form.Grow(len(name) + 1)
	eachSegment(name, func(next segment) {
		if !next.isBracketed {
			next.text = lowerASCII(withoutSeparators.Replace(next.text))
		}
		form.WriteString(pointerEscapes.Replace(next.text))
		form.WriteByte('/')
	})
	return form.String()
}

// flatten adds the texts of a tree in Spring's reading, with names such as a.b[0].
func flatten(name string, value any, properties *ordered[string]) {
	switch value := value.(type) {
	case *object:
		for key, inner := range value.all {
			flatten(joinName(name, key), inner, properties)
		}
	case []any:
		if len(value) == 0 {
			properties.set(name, "")
		}
		for index, inner := range value {
			flatten(fmt.Sprintf("%s[%d]", name, index), inner, properties)
		}
	case string:
		properties.set(name, value)
	}
}

// editLeaves replaces or removes each value other than an object. It also removes the objects that this empties.
func editLeaves(tree *object, parent string, change func(name string, value any) (changed any, keep bool)) {
	tree.edit(func(key string, value any) (any, bool) {
		inner, isObject := value.(*object)
		if !isObject {
			return change(joinName(parent, key), value)
		}
		wasEmpty := len(inner.keys) == 0
		editLeaves(inner, joinName(parent, key), change)
		return inner, wasEmpty || len(inner.keys) > 0
	})
}

func visitLeaves(tree *object, parent string, visit func(name string, value any)) {
	for key, value := range tree.all {
		if inner, isObject := value.(*object); isObject {
			visitLeaves(inner, joinName(parent, key), visit)
		} else {
			visit(joinName(parent, key), value)
		}
	}
}

// outermostList returns the uniform name of the first list in a name, and the index in it: a/ and 2 for a[2].b[0].
func outermostList(name string) (list string, index uint64, found bool) {
	for start := range len(name) {
		if name[start] != '[' {
			continue
		}
		digits, rest := splitBeforeAny(name[start+1:], "[]")
		if !strings.HasPrefix(rest, "]") || !hasOnlyDigits(digits, decimal) {
			continue
		}
		if index, err := strconv.ParseUint(digits, decimal, 64); err == nil {
			return uniform(name[:start]), index, true
		}
	}
	return "", 0, false
}

// indexedLists returns the uniform names of the lists that are written element by element. Without a[0], a[404] is a map.
func indexedLists(tree *object) map[string]bool {
	lists := make(map[string]bool)
	visitLeaves(tree, "", func(name string, _ any) {
		if list, index, found := outermostList(name); found && index == 0 {
			lists[list] = true
		}
	})
	return lists
}

// overrideTree merges a document as Spring does. A value keeps the place and the spelling that it has in base.
func overrideTree(base, over *object) {
	if len(base.keys) > 0 {
		uses := updateExisting(base, over)
		editLeaves(over, "", func(name string, value any) (any, bool) { return value, uses[name] == 0 })
	}
	addEntries(base, "", over)
}

// updateExisting sets the values of base that over has under any spelling, and removes the lists that over replaces.
// It returns how often each name in over was used.
func updateExisting(base, over *object) map[string]int {
	oldLists := indexedLists(base)
	newLists := indexedLists(over)
	var values object
	var firstSpellings ordered[string]
	visitLeaves(over, "", func(name string, value any) {
		values.set(name, value)
		if form := uniform(name); !firstSpellings.has(form) {
			firstSpellings.set(form, name)
		}
	})

	uses := make(map[string]int)
	editLeaves(base, "", func(name string, old any) (any, bool) {
		// A list is replaced as a whole, so its old elements go.
		if list, _, found := outermostList(name); found && oldLists[list] && (newLists[list] || firstSpellings.has(list)) {
			return nil, false
		}

		form := uniform(name)
		if !firstSpellings.has(form) {
			return old, !newLists[form]
		}
		if !values.has(name) {
			name = firstSpellings.values[form]
		}
		uses[name]++
		return values.values[name], uses[name] <= spellingsMax
	})
	return uses
}

// addEntries adds values without discarding an object. If a has both a value and the key b below it, that key becomes
// "a.b".
func addEntries(tree *object, prefix string, entries *object) {
	for key, value := range entries.all {
		key = joinName(prefix, key)
		old := tree.values[key]
		oldObject, wasObject := old.(*object)
		newObject, isObject := value.(*object)
		switch {
		case wasObject && isObject:
			addEntries(oldObject, "", newObject)
		case wasObject && value == nil:
			// An empty value leaves the properties below its name.
		case wasObject:
			tree.set(key, value)
			addEntries(tree, key, oldObject)
		case isObject && old != nil:
			addEntries(tree, key, newObject)
		default:
			tree.set(key, value)
		}
	}
}
