package items

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2/unstable"
)

// tomlLevelsMax bounds the names in a key, and separately the nesting of values.
const tomlLevelsMax = 80

const (
	tomlMinute = `([01]\d|2[0-3]):[0-5]\d`
	tomlTime   = tomlMinute + `(:([0-5]\d|60)(\.\d+)?)?`
)

var (
	errTOMLTooDeep = fmt.Errorf("document has more than %d levels, split it", tomlLevelsMax)

	tomlDatePattern = regexp.MustCompile(
		`^(?:(\d{4}-\d\d-\d\d)([Tt ]` + tomlTime + `([Zz]|[+-]` + tomlMinute + `)?)?|` + tomlTime + `)$`)
)

// tableOrigin is the syntax that has created a table. It decides how the table may be extended.
type tableOrigin int

const (
	inlineTable tableOrigin = iota
	// impliedTable is a in [a.b].
	impliedTable
	headerTable
	// dottedTable is a in a.b = 1.
	dottedTable
)

// tomlReader converts the library's syntax tree. The library's decoder would lose the written text of a date, the
// position of a secret, and integers above 63 bits.
type tomlReader struct {
	*source
	origins map[*object]tableOrigin
	// at is the offset of the latest key or value.
	at int
}

func parseTOML(src *source) ([]content, error) {
	// The capacity of a part of data reveals its offset.
	data := []byte(src.text)
	var parser unstable.Parser
	parser.Reset(data)

	reader := tomlReader{source: src, origins: make(map[*object]tableOrigin)}
	root := new(object)
	table := root
	for parser.NextExpression() {
		var err error
		if expression := parser.Expression(); expression.Kind == unstable.KeyValue {
			err = reader.assign(table, expression, 0)
		} else {
			table, err = reader.header(root, expression)
		}
		if err != nil {
			return nil, src.errorAt(reader.at, err)
		}
	}

	// The library's message may repeat a part of the text.
	if err := parser.Error(); err != nil {
		var syntax *unstable.ParserError
		if errors.As(err, &syntax) {
			reader.at = max(cap(data)-cap(syntax.Highlight), 0)
		}
		return nil, src.errorAt(reader.at, errors.New("invalid TOML, check its brackets and put texts in quotes"))
	}
	return []content{{value: root}}, nil
}

func (r *tomlReader) newTable(origin tableOrigin) *object {
	table := new(object)
	r.origins[table] = origin
	return table
}

// latestTable returns the last table of a list that [[headers]] have created, and nil for any other value.
func (r *tomlReader) latestTable(value any) *object {
	if list, _ := value.([]any); len(list) > 0 {
		if table, _ := list[len(list)-1].(*object); r.origins[table] == headerTable {
			return table
		}
	}
	return nil
}

// descend returns the last name of a key, and the table in which it lies. New tables on the way get this origin.
func (r *tomlReader) descend(table *object, node *unstable.Node, origin tableOrigin) (*object, string, error) {
	var names []string
	for key := node.Key(); key.Next(); {
		r.at = int(key.Node().Raw.Offset)
		names = append(names, string(key.Node().Data))
	}
	if len(names) > tomlLevelsMax {
		return nil, "", errTOMLTooDeep
	}

	last := len(names) - 1
	for index, name := range names[:last] {
		if !table.has(name) {
			table.set(name, r.newTable(origin))
		}
		inner, isTable := table.values[name].(*object)
		if !isTable {
			inner = r.latestTable(table.values[name])
		}

		// A dotted key cannot add a value to a table that has a header. As in Rust, it may pass through a list of them.
		passesList := !isTable && index < last-1
		switch existing := r.origins[inner]; {
		case inner == nil, existing == inlineTable, existing == headerTable && origin == dottedTable && !passesList:
			return nil, "", errDuplicateKey
		case existing == impliedTable:
			r.origins[inner] = origin
		}
		table = inner
	}
	return table, names[last], nil
}

// header returns the table that [a.b] or [[a.b]] opens.
func (r *tomlReader) header(root *object, node *unstable.Node) (*object, error) {
	parent, name, err := r.descend(root, node, impliedTable)
	if err != nil {
		return nil, err
	}

	old := parent.values[name]
	table, _ := old.(*object)
	switch {
	case node.Kind == unstable.ArrayTable && (old == nil || r.latestTable(old) != nil):
		table = r.newTable(headerTable)
		list, _ := old.([]any)
		parent.set(name, append(list, table))
	case old == nil:
		table = r.newTable(headerTable)
		parent.set(name, table)
	case node.Kind == unstable.Table && r.origins[table] == impliedTable:
		r.origins[table] = headerTable
	default:
		return nil, errDuplicateKey
	}
	return table, nil
}

func (r *tomlReader) assign(table *object, pair *unstable.Node, level int) error {
	parent, name, err := r.descend(table, pair, dottedTable)
	if err != nil {
		return err
	}
	if parent.has(name) {
		return errDuplicateKey
	}

	value, err := r.value(pair.Value(), level)
	parent.set(name, value)
	return err
}

func (r *tomlReader) value(node *unstable.Node, level int) (any, error) {
	if node.Kind != unstable.Array && node.Kind != unstable.InlineTable {
		return r.scalar(node)
	}
	if level == tomlLevelsMax {
		return nil, errTOMLTooDeep
	}

	if node.Kind == unstable.InlineTable {
		table := r.newTable(inlineTable)
		for pairs := node.Children(); pairs.Next(); {
			if err := r.assign(table, pairs.Node(), level+1); err != nil {
				return nil, err
			}
		}
		return table, nil
	}

	var list []any
	for elements := node.Children(); elements.Next(); {
		value, err := r.value(elements.Node(), level+1)
		if err != nil {
			return nil, err
		}
		list = append(list, value)
	}
	return list, nil
}

func (r *tomlReader) scalar(node *unstable.Node) (any, error) {
	r.at = int(node.Raw.Offset)
	text := string(node.Data)
	switch node.Kind {
	case unstable.String:
		// The library keeps the line breaks of the file, and escapes must stay.
		if written := r.text[r.at : r.at+int(node.Raw.Length)]; strings.Contains(written, "\r\n") {
			var parser unstable.Parser
			parser.Reset([]byte("v=" + strings.ReplaceAll(written, "\r\n", "\n")))
			if parser.NextExpression() {
				text = string(parser.Expression().Value().Data)
			}
		}
		r.noteValue(r.at, r.at+int(node.Raw.Length), text)
		return text, nil
	case unstable.Bool:
		return text == "true", nil
	case unstable.Integer:
		radix, digits := splitRadix(withoutUnderscores(text))
		return parseInteger(digits, radix)
	case unstable.Float:
		return parseFloat(withoutUnderscores(text))
	}

	if !isTOMLDate(text) {
		return nil, errors.New("invalid date or time; to store it as a string, put it in quotes")
	}
	return text, nil
}

func isTOMLDate(text string) bool {
	match := tomlDatePattern.FindStringSubmatch(text)
	if match == nil {
		return false
	}
	date := match[1]
	_, err := time.Parse(time.DateOnly, date)
	return date == "" || err == nil
}
