package items

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// endOfText is the result of peek beyond the text. YAML does not allow this character.
	endOfText      = "\x00"
	yamlBlanks     = " \t"
	lineEnds       = "\n" + endOfText
	whitespace     = yamlBlanks + lineEnds
	flowIndicators = ",[]{}"

	documentStart = "---"
	documentEnd   = "..."
)

var (
	yamlEscapes = map[byte]rune{
		'0': 0, 'a': '\a', 'b': '\b', 't': '\t', '\t': '\t', 'n': '\n', 'v': '\v', 'f': '\f', 'r': '\r', 'e': '\x1b',
		' ': ' ', '"': '"', '/': '/', '\\': '\\', 'N': '\u0085', '_': '\u00a0', 'L': '\u2028', 'P': '\u2029',
	}
	digitsOfEscape = map[byte]int{'x': 2, 'U': 8}
)

// yamlScanner reads the whitespace and the scalars of YAML 1.2. A copy of it can look ahead.
//
// It keeps its first error and then stands at the end of the text, so every loop of a caller ends.
type yamlScanner struct {
	*source
	at, lineStart int
	err           error
	errOffset     int
}

func (s *yamlScanner) failAt(offset int, err error) {
	if err == nil {
		return
	}
	if s.err == nil {
		s.err = err
		s.errOffset = offset
	}
	s.at = len(s.text)
}

func (s *yamlScanner) fail(fault string) {
	s.failAt(s.at, fmt.Errorf("%s; check the indentation, and put values with special characters in quotes", fault))
}

func (s *yamlScanner) checkCharacters() {
	isForbidden := func(next rune) bool {
		return (unicode.IsControl(next) && !strings.ContainsRune("\t\n\u0085", next)) || next == '\ufffe' || next == '\uffff'
	}
	if offset := strings.IndexFunc(s.text, isForbidden); offset >= 0 {
		s.at = offset
		s.fail("control character needs an escape")
	}
}

func (s *yamlScanner) peek(ahead int) byte {
	if s.at+ahead >= len(s.text) {
		return endOfText[0]
	}
	return s.text[s.at+ahead]
}

func (s *yamlScanner) isAt(characters string) bool {
	return isOneOf(s.peek(0), characters)
}

// isAtIndicator reports whether one of these characters follows, with whitespace after it.
func (s *yamlScanner) isAtIndicator(characters string) bool {
	return s.isAt(characters) && isOneOf(s.peek(1), whitespace)
}

func (s *yamlScanner) isAtMarker(marker string) bool {
	return s.column() == 0 && strings.HasPrefix(s.text[s.at:], marker) && isOneOf(s.peek(len(marker)), whitespace)
}

func (s *yamlScanner) isAtDocumentEnd() bool {
	return s.isAt(endOfText) || s.isAtMarker(documentStart) || s.isAtMarker(documentEnd)
}

func (s *yamlScanner) isAtByteOrderMark() bool {
	return strings.HasPrefix(s.text[s.at:], byteOrderMark)
}

func (s *yamlScanner) column() int {
	return s.at - s.lineStart
}

func (s *yamlScanner) isFirstInLine() bool {
	return strings.TrimRight(s.text[s.lineStart:s.at], yamlBlanks) == ""
}

// accept skips the next character if it is one of these.
func (s *yamlScanner) accept(characters string) bool {
	if !s.isAt(characters) {
		return false
	}
	if s.isAt("\n") {
		s.lineStart = s.at + 1
	}
	s.at++
	return true
}

func (s *yamlScanner) takeWhile(characters string) string {
	start := s.at
	for s.accept(characters) {
	}
	return s.text[start:s.at]
}

func (s *yamlScanner) takeUntil(characters string) string {
	taken, _ := splitBeforeAny(s.text[s.at:], characters)
	s.at += len(taken)
	return taken
}

// skipIndicator skips one character and the blanks after it. It reports whether those have a tab.
func (s *yamlScanner) skipIndicator() (hasTab bool) {
	s.accept("-?:")
	return strings.Contains(s.takeWhile(yamlBlanks), "\t")
}

// skipInLine skips blanks and a comment.
func (s *yamlScanner) skipInLine() {
	s.takeWhile(yamlBlanks)
	if s.isAt("#") && (s.column() == 0 || isOneOf(s.text[s.at-1], yamlBlanks+":")) {
		s.takeUntil(lineEnds)
	}
}

// skipToToken skips whitespace and comments. The first columns of the token's line, up to indent, must not be tabs.
func (s *yamlScanner) skipToToken(indent int) {
	s.skipInLine()
	for s.accept("\n") {
		s.skipIndentation(indent)
		s.skipInLine()
	}
}

func (s *yamlScanner) skipIndentation(indent int) {
	firstTab := strings.IndexByte(s.takeWhile(yamlBlanks), '\t')
	if 0 <= firstTab && firstTab < indent && !s.isAt("#"+lineEnds) {
		s.fail("tab cannot indent a line")
	}
}

// fold skips whitespace within a scalar, and returns the text for which it stands.
func (s *yamlScanner) fold(indent int) string {
	spaces := s.takeWhile(yamlBlanks)
	breaks := 0
	for s.accept("\n") {
		breaks++
		s.skipIndentation(indent)
	}
	if breaks == 0 {
		return spaces
	}
	return foldBreaks(breaks)
}

func foldBreaks(breaks int) string {
	if breaks == 1 {
		return " "
	}
	return strings.Repeat("\n", breaks-1)
}

// isAtColon reports whether a colon follows that cannot be a part of a plain scalar.
func (s *yamlScanner) isAtColon(inFlow bool) bool {
	return s.isAtIndicator(":") || (inFlow && s.isAt(":") && isOneOf(s.peek(1), flowIndicators))
}

func (s *yamlScanner) endsWord(inFlow bool) bool {
	return s.isAt(whitespace) || s.isAtColon(inFlow) || (inFlow && s.isAt(flowIndicators))
}

// plain reads a scalar without quotes, within a block collection at this indentation.
func (s *yamlScanner) plain(indent int, inFlow bool) string {
	isLoneDash := inFlow && s.isAt("-") && isOneOf(s.peek(1), flowIndicators)
	if s.isAt(flowIndicators+"#&*!|>%@`") || s.isAtIndicator("-?:") || isLoneDash || s.isAtByteOrderMark() {
		s.fail("value begins with a special character")
	}

	var text strings.Builder
	for {
		start := s.at
		for !s.endsWord(inFlow) {
			s.at++
		}
		text.WriteString(s.text[start:s.at])

		ahead := *s
		gap := ahead.fold(indent + 1)
		s.failAt(ahead.errOffset, ahead.err)
		isOutdented := !inFlow && ahead.column() <= indent
		if isOutdented || ahead.isAt("#") || ahead.isAtDocumentEnd() || ahead.endsWord(inFlow) {
			return text.String()
		}
		*s = ahead
		text.WriteString(gap)
	}
}

// quoted reads a scalar in single or double quotes. Its further lines need no indentation.
func (s *yamlScanner) quoted() string {
	quote := s.text[s.at : s.at+1]
	s.at++

	var text strings.Builder
	for {
		switch {
		case s.isAtDocumentEnd():
			s.fail("quote is not closed")
			return ""
		case s.isAt(whitespace):
			text.WriteString(s.fold(0))
		case quote == `"` && s.accept(`\`):
			text.WriteString(s.escape())
		case s.accept(quote):
			if quote == `"` || !s.accept(quote) {
				return text.String()
			}
			text.WriteString(quote)
		default:
			text.WriteByte(s.peek(0))
			s.at++
		}
	}
}

// escape reads the characters after a backslash.
func (s *yamlScanner) escape() string {
	if s.isAt(lineEnds) {
		return strings.TrimPrefix(s.fold(0), " ")
	}

	letter := s.peek(0)
	rest := s.text[s.at+1:]
	character, ok := yamlEscapes[letter]
	if digits, isCode := digitsOfEscape[letter]; isCode {
		character, rest, ok = cutHex(rest, digits)
	} else if letter == 'u' {
		character, rest, ok = cutUTF16(rest)
	}
	if !ok || !utf8.ValidRune(character) {
		s.fail(`invalid escape, write a backslash as \\`)
		return ""
	}
	s.at = len(s.text) - len(rest)
	return string(character)
}

// blockScalar reads a scalar that begins with | or >, within a collection at this indentation.
func (s *yamlScanner) blockScalar(parentIndent int) string {
	isFolded := s.isAt(">")
	chomping, indent := s.blockHeader(parentIndent)

	var text strings.Builder
	// The break after the header is no part of the value.
	breaks := max(s.skipEmptyLines(indent)-1, 0)
	if parentIndent < s.column() && s.column() < indent && !s.isAtDocumentEnd() && !(s.column() == 0 && s.isAt("#")) {
		s.fail("first line of a block is not indented enough")
	}
	followsProse := false
	for s.column() == indent && !s.isAtDocumentEnd() {
		isProse := isFolded && !s.isAt(yamlBlanks)
		if isProse && followsProse {
			text.WriteString(foldBreaks(breaks))
		} else {
			text.WriteString(strings.Repeat("\n", breaks))
		}
		text.WriteString(s.takeUntil(lineEnds))
		followsProse = isProse
		breaks = s.skipEmptyLines(indent)
	}

	switch {
	case chomping == "+":
		text.WriteString(strings.Repeat("\n", breaks))
	case chomping == "" && text.Len() > 0 && breaks > 0:
		text.WriteByte('\n')
	}
	return text.String()
}

// blockHeader returns "+", "-" or "" for the final line breaks, and the indentation of the content.
func (s *yamlScanner) blockHeader(parentIndent int) (chomping string, indent int) {
	s.at++
	chomping = s.takeWhile("+-")
	digit := s.takeWhile("123456789")
	chomping += s.takeWhile("+-")
	s.skipInLine()
	if len(chomping) > 1 || len(digit) > 1 || !s.isAt(lineEnds) || s.peek(1) == '\t' {
		s.fail("block must begin on the next line, after spaces")
	}
	if digit != "" {
		return chomping, max(parentIndent, 0) + int(digit[0]-'0')
	}

	indent = parentIndent + 1
	for ahead := *s; ahead.accept("\n"); {
		indent = max(indent, len(ahead.takeWhile(" ")))
	}
	return chomping, indent
}

// skipEmptyLines skips line breaks and at most this indentation after each. It returns the number of breaks.
func (s *yamlScanner) skipEmptyLines(indent int) (breaks int) {
	for s.accept("\n") {
		breaks++
		for s.column() < indent && s.accept(" ") {
		}
	}
	return breaks
}
