package items

import (
	"errors"
	"strings"
	"unicode"
)

var (
	errNoVariable = errors.New("expected NAME=value, with matching quotes; end a plain item's name with .txt")

	dotenvUnescapes = strings.NewReplacer(`\\`, `\`, `\n`, "\n", `\"`, `"`, "\r\n", "\n")
)

// parseDotenv parses lines of NAME=value, with an optional "export", quotes and comments. It does not expand ${…}.
func parseDotenv(src *source) ([]content, error) {
	offsetOf := func(rest string) int { return len(src.text) - len(rest) }

	variables := new(object)
	for rest := trimStart(src.text); rest != ""; rest = trimStart(rest) {
		if rest[0] == '#' {
			_, rest = cutLine(rest)
			continue
		}

		name, fromValue, hasValue := strings.Cut(strings.TrimPrefix(rest, "export "), "=")
		name = strings.Trim(name, blanks)
		isName := name != "" && !strings.ContainsFunc(name, unicode.IsSpace)
		value, after, isClosed := cutVariable(fromValue, src.reading)
		trailer, next := cutLine(after)
		beforeComment, _, _ := strings.Cut(trailer, "#")
		if !isName || !hasValue || !isClosed || trimStart(beforeComment) != "" {
			return nil, src.errorAt(offsetOf(rest), errNoVariable)
		}

		if !variables.set(name, value) {
			return nil, src.errorAt(offsetOf(rest), errDuplicateKey)
		}
		src.noteValue(offsetOf(fromValue), offsetOf(after), value)
		rest = next
	}
	return []content{{value: variables}}, nil
}

// cutVariable reads the value at the start of a text. A quoted value is always a text.
func cutVariable(text string, r reading) (value any, rest string, isClosed bool) {
	trimmed := strings.TrimLeft(text, blanks)
	if quoted, isQuoted := strings.CutPrefix(trimmed, "'"); isQuoted {
		literal, rest, isClosed := strings.Cut(quoted, "'")
		return strings.ReplaceAll(literal, "\r\n", "\n"), rest, isClosed
	}
	if quoted, isQuoted := strings.CutPrefix(trimmed, `"`); isQuoted {
		escaped, fromQuote := splitBeforeUnescaped(quoted, `"`)
		rest, isClosed = strings.CutPrefix(fromQuote, `"`)
		return dotenvUnescapes.Replace(escaped), rest, isClosed
	}

	line, _ := cutLine(text)
	line, _, _ = strings.Cut(line, " #")
	line, _, _ = strings.Cut(line, "\t#")
	return readPlain(strings.Trim(line, blanks), r), text[len(line):], true
}

func trimStart(text string) string {
	return strings.TrimLeftFunc(text, unicode.IsSpace)
}
