package items

import (
	"errors"
	"fmt"
	"path"
	"strings"
	"unicode/utf8"
)

const (
	byteOrderMark = "\ufeff"
	// folderItem is the name of an item whose values lie directly in its folder.
	folderItem = "_"
)

var (
	errDuplicateKey = errors.New("duplicate key, remove one of the two")

	unixLineBreaks = strings.NewReplacer("\r\n", "\n", "\r", "\n")
)

// source is the input of a parser, and collects the ciphertexts that the parser finds.
type source struct {
	text    string
	reading reading
	secrets []slot
}

// errorAt adds the line and the column of a byte offset.
func (s *source) errorAt(offset int, err error) error {
	before := s.text[:min(offset, len(s.text))]
	line := strings.Count(before, "\n") + 1
	column := len(before) - strings.LastIndexByte(before, '\n')
	return fmt.Errorf("%w line=%d column=%d", err, line, column)
}

// content is one document, as the parser of its format returns it.
type content struct {
	value any
	// settings has the keys that may concern profiles, in Spring's reading. So all readings select the same documents.
	settings object
}

// format is the syntax of a document.
type format struct {
	parse func(*source) ([]content, error)
	// openers are the characters that can open an object or a list.
	openers string
	// quote writes a text as a value.
	quote func(string) string
}

var formats = map[string]format{
	".json":       {parseJSON, "{[", quoteJSON},
	".toml":       {parseTOML, "{[.", quoteJSON},
	".yaml":       {parseYAML, "{[", quoteJSON},
	".yml":        {parseYAML, "{[", quoteJSON},
	".properties": {parseProperties, "[.", quoteProperty},
	".env":        {parseDotenv, "", quoteDotenv},
}

func suffixOf(itemPath string) string {
	return lowerASCII(path.Ext(itemPath))
}

type document struct {
	value any
	settings
}

type item struct {
	source
	path string
	// place has the names that lead to the item in the tree.
	place    []string
	isFolder bool
	// If there are several documents, each is an object.
	documents []document
}

// parseItem parses an item in the format that the suffix of its path names, and adds it to size.
func parseItem(path, stored string, r reading, size *treeSize) (*item, error) {
	if strings.Count(path, "/") >= depthMax {
		return nil, fmt.Errorf("path has more than %d levels", depthMax)
	}
	if !utf8.ValidString(stored) {
		return nil, errors.New("item is not UTF-8, save it as UTF-8 and publish it again")
	}

	it := &item{path: path, source: source{text: strings.TrimPrefix(stored, byteOrderMark), reading: r}}
	contents, err := it.parse(stored)
	if err != nil {
		return nil, err
	}
	if err := size.add(path, len(stored), contents); err != nil {
		return nil, err
	}

	for index, content := range contents {
		settings, err := readSettings(&content.settings)
		if _, isObject := content.value.(*object); !isObject && len(contents) > 1 {
			err = errors.New("only mappings can be merged, publish this document as an item of its own")
		}
		if err != nil {
			return nil, fmt.Errorf("%w document=%d", err, index+1)
		}
		it.documents = append(it.documents, document{content.value, settings})
	}
	return it, nil
}

// parse sets the place of the item, which is its path without a known suffix, and returns its documents.
func (it *item) parse(stored string) ([]content, error) {
	suffix := suffixOf(it.path)
	stem := it.path[:len(it.path)-len(suffix)]
	if format, isDocument := formats[suffix]; isDocument {
		it.setPlace(stem)
		if err := checkDocument(it.text, format.openers); err != nil {
			return nil, err
		}
		return format.parse(&it.source)
	}

	var value any
	if suffix == ".txt" {
		it.setPlace(stem)
		value = stored
	} else {
		it.setPlace(it.path)
		value = readPlain(withoutPadding(it.text), it.reading)
	}
	it.noteValue(0, len(it.text), value)
	return []content{{value: value}}, nil
}

// withoutPadding drops what `echo` and editors leave around a plain value: the blank lines around a single line, and
// the blanks around a number or a boolean.
func withoutPadding(text string) string {
	const asciiSpaces = " \t\n\f\r"
	trimmed := strings.Trim(text, asciiSpaces)
	for _, r := range []reading{defaultReading, alternativeReading} {
		if _, isText := readPlain(trimmed, r).(string); !isText {
			return trimmed
		}
	}
	if line, rest := cutLine(text); rest == "" {
		return line
	}
	if trimmed == "" || strings.Contains(trimmed, "\n") {
		return text
	}

	blankStart := text[:strings.Index(text, trimmed)]
	line, _ := cutLine(text[strings.LastIndexByte(blankStart, '\n')+1:])
	return line
}

func (it *item) setPlace(place string) {
	it.place = strings.FieldsFunc(place, func(next rune) bool { return next == '/' })
	if last := len(it.place) - 1; last >= 0 && it.place[last] == folderItem {
		it.isFolder = true
		it.place = it.place[:last]
	}
}

// merge consumes the documents that apply, without their conditions. Later ones take precedence.
func (it *item) merge(active profileSet) any {
	if len(it.documents) == 0 {
		return nil
	}

	merged := new(object)
	for _, document := range it.documents {
		values, isObject := document.value.(*object)
		if !isObject {
			return document.value
		}
		if !document.applies(active) {
			continue
		}

		if document.isConditional() {
			editLeaves(values, "", func(name string, value any) (any, bool) { return value, !isCondition(name) })
		}
		overrideTree(merged, values)
	}
	return merged
}

// cutLine splits a text at its first "\n" or "\r\n".
func cutLine(text string) (line, rest string) {
	line, rest, hasBreak := strings.Cut(text, "\n")
	if hasBreak {
		line = strings.TrimSuffix(line, "\r")
	}
	return line, rest
}

// splitBeforeAny splits a text before the first of these characters, or else at its end.
func splitBeforeAny(text, characters string) (before, rest string) {
	if index := strings.IndexAny(text, characters); index >= 0 {
		return text[:index], text[index:]
	}
	return text, ""
}

// splitBeforeUnescaped is like splitBeforeAny, but skips each character after a backslash.
func splitBeforeUnescaped(text, characters string) (before, rest string) {
	for index := 0; index < len(text); index++ {
		if isOneOf(text[index], characters) {
			return text[:index], text[index:]
		}
		if text[index] == '\\' {
			index++
		}
	}
	return text, ""
}

func isOneOf(character byte, characters string) bool {
	return strings.IndexByte(characters, character) >= 0
}

func lowerASCII(text string) string {
	lower := []byte(text)
	for index, letter := range lower {
		if 'A' <= letter && letter <= 'Z' {
			lower[index] = letter - 'A' + 'a'
		}
	}
	return string(lower)
}
