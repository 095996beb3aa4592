package items

import (
	"errors"
	"fmt"
	"sort"
	"strings"
)

const blanks = " \t\f"

var propertyEscapes = map[byte]byte{'f': '\f', 'n': '\n', 'r': '\r', 't': '\t'}

// logicalLine is a line with its continuations.
type logicalLine struct {
	text   string
	number int
	parts  []linePart
}

// linePart has the offsets at which one physical line begins.
type linePart struct {
	inLine, inSource int
}

func (l logicalLine) offsetInSource(inLine int) int {
	next := sort.Search(len(l.parts), func(index int) bool { return l.parts[index].inLine > inLine })
	part := l.parts[next-1]
	return part.inSource + inLine - part.inLine
}

// propertiesReader parses Spring's variant of the format of java.util.Properties. It does not expand ${…}.
type propertiesReader struct {
	*source
	rest string
	// The number of the latest line, and the offset of its end.
	number, lineEnd int
}

func parseProperties(src *source) ([]content, error) {
	src.text = unixLineBreaks.Replace(src.text)
	reader := propertiesReader{source: src, rest: src.text}
	documents, err := reader.splitDocuments()
	if err != nil {
		return nil, fmt.Errorf("%w line=%d", err, reader.number)
	}

	contents := make([]content, len(documents))
	for index, lines := range documents {
		var root branch
		for _, line := range lines {
			if err := reader.addProperty(line, &root, &contents[index].settings); err != nil {
				return nil, fmt.Errorf("%w line=%d", err, line.number)
			}
		}
		if contents[index].value, err = root.toObject(); err != nil {
			return nil, err
		}
	}
	return contents, nil
}

func (r *propertiesReader) nextLine() string {
	line, rest := cutLine(r.rest)
	r.number++
	r.lineEnd = len(r.text) - len(r.rest) + len(line)
	r.rest = rest
	return line
}

// splitDocuments returns the properties of each document. The lines #--- and !--- separate documents.
//
// As in Spring, such a line is an ordinary comment in two cases: it directly follows a comment with the same mark, or
// another comment stands between it and the next property.
func (r *propertiesReader) splitDocuments() ([][]logicalLine, error) {
	const noComment = 0

	var documents [][]logicalLine
	var current []logicalLine
	var previousMark byte
	for r.rest != "" {
		whole := r.nextLine()
		line := strings.TrimLeft(whole, blanks)
		separator := strings.TrimRight(whole, blanks)
		switch {
		case line == "":
			previousMark = noComment

		case (separator == "#---" || separator == "!---") && previousMark != line[0]:
			if separator != whole && r.rest != "" && isOneOf(r.rest[0], blanks) {
				return nil, errors.New("blanks after the separator make Spring misread the next line, remove them")
			}
			if len(current) > 0 {
				documents = append(documents, current)
				current = nil
			}
			if len(documents) > documentsMax {
				return nil, errTooManyDocuments
			}

		case isOneOf(line[0], "#!"):
			previousMark = line[0]
			if last := len(documents) - 1; len(current) == 0 && last >= 0 {
				current = documents[last]
				documents = documents[:last]
			}

		default:
			previousMark = noComment
			current = append(current, r.joinContinuations(line))
		}
	}
	return append(documents, current), nil
}

// joinContinuations appends the next line for as long as one ends with a backslash that is not escaped.
func (r *propertiesReader) joinContinuations(part string) logicalLine {
	line := logicalLine{number: r.number}
	var text strings.Builder
	for {
		line.parts = append(line.parts, linePart{inLine: text.Len(), inSource: r.lineEnd - len(part)})
		if backslashes := len(part) - len(strings.TrimRight(part, `\`)); backslashes%2 == 0 {
			line.text = text.String() + part
			return line
		}
		text.WriteString(part[:len(part)-1])
		part = strings.TrimLeft(r.nextLine(), blanks)
	}
}

// addProperty adds a line to its document. a[]=x,y is the list a.
func (r *propertiesReader) addProperty(line logicalLine, root *branch, settings *object) error {
	escapedKey, rest := splitBeforeUnescaped(line.text, "=:"+blanks)
	key, err := unescape(escapedKey, propertyEscapes)
	if err != nil {
		return err
	}
	key = strings.TrimFunc(key, func(next rune) bool { return next <= ' ' })
	if key == "" {
		return errors.New("line has no key, remove it")
	}

	rest = strings.TrimLeft(rest, blanks)
	if rest != "" && isOneOf(rest[0], "=:") {
		rest = rest[1:]
	}
	name, isList := strings.CutSuffix(key, "[]")
	texts, err := r.splitValue(line, rest, isList)
	if err != nil {
		return err
	}

	if mayBeSetting(name) {
		settings.set(name, readProperty(texts, isList, springReading))
	}
	return root.insert(name, readProperty(texts, isList, r.reading), line.number)
}

// splitValue returns the texts in the rest of a line. An empty value gives one, and a trailing comma adds none.
func (r *propertiesReader) splitValue(line logicalLine, rest string, isList bool) ([]string, error) {
	separator := ""
	if isList {
		separator = ","
	}

	var texts []string
	for len(texts) == 0 || rest != "" {
		escaped, after := splitBeforeUnescaped(strings.TrimLeft(rest, blanks), separator)
		text, err := unescape(escaped, propertyEscapes)
		if err != nil {
			return nil, err
		}

		end := len(line.text) - len(after)
		r.noteValue(line.offsetInSource(end-len(escaped)), line.offsetInSource(end-1)+1, text)
		texts = append(texts, text)
		rest = strings.TrimPrefix(after, separator)
	}
	return texts, nil
}

func readProperty(texts []string, isList bool, r reading) any {
	if !isList {
		return readPlain(texts[0], r)
	}
	list := make([]any, len(texts))
	for index, text := range texts {
		list[index] = readPlain(text, r)
	}
	return list
}

// branch has the properties at and below one name. a.b, a[0] and a[b.c] lie below a.
type branch struct {
	segment
	value any
	// line is that of the value, or else the first with this name.
	line     int
	children ordered[*branch]
}

func (b *branch) insert(name string, value any, line int) error {
	path := segments(name)
	if len(path) > depthMax {
		return fmt.Errorf("key has more than %d levels, write a name with dots as a[b.c]", depthMax)
	}

	at := b
	for _, segment := range path {
		if !at.children.has(segment.text) {
			at.children.set(segment.text, &branch{segment: segment, line: line})
		}
		at = at.children.values[segment.text]
	}

	if at.value != nil {
		return fmt.Errorf("duplicate key; remove the earlier line, which Spring ignores, or put #--- between documents "+
			"with no comment next to it earlier=%d", at.line)
	}
	at.value = value
	at.line = line
	return nil
}

// isMixed reports whether the name has both a value and properties below it.
func (b *branch) isMixed() bool {
	return b.value != nil && len(b.children.keys) > 0
}

// toValue returns the branch's own value, or else its children: a list if their indexes are 0, 1, 2 and so on.
func (b *branch) toValue() (any, error) {
	if b.value != nil {
		return b.value, nil
	}

	elements := make([]*branch, len(b.children.keys))
	for _, child := range b.children.all {
		index, isIndex := child.index()
		if !isIndex || index >= uint64(len(elements)) || child.isMixed() {
			return b.toObject()
		}
		elements[index] = child
	}

	var list []any
	for _, element := range elements {
		value, err := element.toValue()
		if err != nil {
			return nil, err
		}
		list = append(list, value)
	}
	return list, nil
}

// toObject converts the children. If a has both a value and the key b below it, as loggers do, that key becomes "a.b".
func (b *branch) toObject() (*object, error) {
	entries := new(object)
	for name, child := range b.children.all {
		value, err := child.toValue()
		if err != nil {
			return nil, err
		}
		isUnique := entries.set(name, value)

		if child.isMixed() {
			below, err := child.toObject()
			if err != nil {
				return nil, err
			}
			for key, inner := range below.all {
				isUnique = isUnique && entries.set(name+"."+key, inner)
			}
		}
		if !isUnique {
			return nil, fmt.Errorf("duplicate key, with and without brackets; remove one line=%d", child.line)
		}
	}
	return entries, nil
}
