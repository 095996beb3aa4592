package items

import (
	"encoding/json"
	"errors"
	"fmt"
)

const (
	jsonLevelsMax  = 127
	jsonSeparators = " \t\r\n,:"
)

var jsonEscapes = map[byte]byte{'b': '\b', 'f': '\f', 'n': '\n', 'r': '\r', 't': '\t'}

// jsonReader converts valid JSON. encoding/json would silently drop duplicate keys and replace lone surrogates.
type jsonReader struct {
	*source
	at int
}

func parseJSON(src *source) ([]content, error) {
	// The library's message repeats a character of the text.
	var syntax *json.SyntaxError
	if err := json.Unmarshal([]byte(src.text), new(json.RawMessage)); errors.As(err, &syntax) {
		offset := max(int(syntax.Offset)-1, 0)
		return nil, src.errorAt(offset, errors.New("invalid JSON, check its quotes, commas and brackets"))
	}

	reader := jsonReader{source: src}
	value, err := reader.value(0)
	if err != nil {
		return nil, src.errorAt(reader.at, err)
	}
	return []content{{value: value}}, nil
}

// nextToken moves to the next token, and returns its first byte.
func (r *jsonReader) nextToken() byte {
	for isOneOf(r.text[r.at], jsonSeparators) {
		r.at++
	}
	return r.text[r.at]
}

func (r *jsonReader) value(level int) (any, error) {
	switch first := r.nextToken(); {
	case isOneOf(first, "{[") && level == jsonLevelsMax:
		return nil, fmt.Errorf("document has more than %d levels, split it", jsonLevelsMax)
	case first == '{':
		return r.object(level)
	case first == '[':
		return r.list(level)
	case first == '"':
		start := r.at
		text, err := r.quoted()
		r.noteValue(start, r.at, text)
		return text, err
	}

	word, _ := splitBeforeAny(r.text[r.at:], jsonSeparators+"]}")
	r.at += len(word)
	// Only a float can keep this sign.
	if word == "-0" {
		return parseFloat(word)
	}
	return coreValue(word)
}

func (r *jsonReader) quoted() (string, error) {
	escaped, _ := splitBeforeUnescaped(r.text[r.at+1:], `"`)
	r.at += len(escaped) + len(`""`)
	return unescape(escaped, jsonEscapes)
}

func (r *jsonReader) list(level int) (any, error) {
	var list []any
	r.at++
	for r.nextToken() != ']' {
		value, err := r.value(level + 1)
		if err != nil {
			return nil, err
		}
		list = append(list, value)
	}
	r.at++
	return list, nil
}

func (r *jsonReader) object(level int) (any, error) {
	entries := new(object)
	r.at++
	for r.nextToken() != '}' {
		key, err := r.quoted()
		if err != nil {
			return nil, err
		}
		if entries.has(key) {
			return nil, errDuplicateKey
		}

		value, err := r.value(level + 1)
		if err != nil {
			return nil, err
		}
		entries.set(key, value)
	}
	r.at++
	return entries, nil
}
