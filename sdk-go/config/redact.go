package config

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"unicode/utf8"
)

const (
	// fragmentBytes is the length from which a part of a value is hidden. Libraries shorten the values that they quote.
	fragmentBytes   = 6
	messageCharsMax = 2000
	maskText        = "***"
)

var (
	// escapedWord matches a word with \u00e4, \xe4, \344 or %e4. The escape obscures which value the word comes from.
	escapedWord   = regexp.MustCompile(`[^ ]*(\\[ux0-7]|%[0-9a-f])[^ ]*`)
	percentEscape = regexp.MustCompile(`%[0-9a-fA-F]{2}`)
)

// censor turns the errors of the program's types, validator and callback into reasons for reports, logs and the cache.
type censor struct {
	// hasSeenSecret is never reset, because the program may keep a secret that a release has replaced.
	hasSeenSecret atomic.Bool
	seenValues    seenValues
}

// reason withholds the whole message once there was a secret, because no mask finds every encoding of one (CF-24).
func (c *censor) reason(err error, trees ...any) string {
	const withheld = "message withheld because it may contain a secret"
	switch {
	case !c.hasSeenSecret.Load():
		return redact(err.Error(), trees, c.seenValues.all())
	case errors.Is(err, errPanic):
		return "panic: " + withheld + ", recover and log it in the program"
	default:
		return fmt.Sprintf("%s, log it in the program type=%T", withheld, err)
	}
}

// redact replaces each text and number of the trees in a message, and each word with a part of one, by *** (C-11).
func redact(message string, trees ...any) string {
	message = shorten(message, messageCharsMax)
	m := mask{message: lowerASCII(message), hidden: make([]bool, len(message)), fragments: map[string][]int{}}
	for start := 0; start+fragmentBytes <= len(message); start++ {
		fragment := m.message[start : start+fragmentBytes]
		m.fragments[fragment] = append(m.fragments[fragment], start)
	}

	visitScalars(trees, m.hideScalar)
	for _, span := range escapedWord.FindAllStringIndex(m.message, -1) {
		m.hide(span[0], span[1])
	}
	return m.apply(message)
}

// mask marks the bytes of a message that must be hidden.
type mask struct {
	// message is in lowercase.
	message string
	hidden  []bool
	// fragments holds the offsets of the fragments that no value has contained so far.
	fragments map[string][]int
}

func (m *mask) hide(start, end int) {
	for at := start; at < end; at++ {
		m.hidden[at] = true
	}
}

func visitScalars(tree any, visit func(any)) {
	switch tree := tree.(type) {
	case []any:
		for _, value := range tree {
			visitScalars(value, visit)
		}
	case map[string]any:
		for _, value := range tree {
			visitScalars(value, visit)
		}
	default:
		visit(tree)
	}
}

func (m *mask) hideScalar(value any) {
	switch value := value.(type) {
	case json.Number:
		m.hideValue(string(value))
	case string:
		// The message may show the value plainly, trimmed, quoted, or with its percent escapes decoded.
		quoted := strconv.Quote(value)
		decoded := percentEscape.ReplaceAllStringFunc(value, func(escape string) string {
			character, _ := url.PathUnescape(escape) // The pattern matches only valid escapes.
			return character
		})
		for _, form := range slices.Compact([]string{value, strings.TrimSpace(value), quoted[1 : len(quoted)-1], decoded}) {
			m.hideValue(lowerASCII(form))
		}

		// A field of type []byte receives the decoded text, which a message may show with any of these verbs.
		if bytes, err := base64.StdEncoding.DecodeString(value); err == nil && len(bytes) > 0 {
			for _, verb := range []string{"%s", "%q", "%x", "%v"} {
				m.hideValue(lowerASCII(fmt.Sprintf(verb, bytes)))
			}
		}
	}
}

// hideValue hides each fragment of a lowercase value. It hides a shorter value where that stands as whole words.
func (m *mask) hideValue(value string) {
	for at := 0; at+fragmentBytes <= len(value); at++ {
		fragment := value[at : at+fragmentBytes]
		for _, start := range m.fragments[fragment] {
			m.hide(start, start+fragmentBytes)
		}
		delete(m.fragments, fragment)
	}
	if value == "" || len(value) >= fragmentBytes {
		return
	}

	for start := 0; ; start++ {
		distance := strings.Index(m.message[start:], value)
		if distance < 0 {
			return
		}
		start += distance
		if end := start + len(value); !m.splitsWord(start) && !m.splitsWord(end) {
			m.hide(start, end)
		}
	}
}

// splitsWord reports whether an offset lies between two bytes of one word.
func (m *mask) splitsWord(at int) bool {
	isWord := func(b byte) bool { return b >= utf8.RuneSelf || 'a' <= b && b <= 'z' || '0' <= b && b <= '9' }
	return 0 < at && at < len(m.message) && isWord(m.message[at-1]) && isWord(m.message[at])
}

// apply returns the original message without the words that have a hidden byte. Adjacent ones share a mask.
func (m *mask) apply(original string) string {
	var redacted strings.Builder
	start := 0
	for end := 1; end <= len(original); end++ {
		if m.splitsWord(end) {
			continue
		}
		if !slices.Contains(m.hidden[start:end], true) {
			redacted.WriteString(original[start:end])
		} else if !strings.HasSuffix(redacted.String(), maskText) {
			redacted.WriteString(maskText)
		}
		start = end
	}
	return redacted.String()
}

// lowerASCII keeps all offsets, unlike strings.ToLower.
func lowerASCII(text string) string {
	lower := []byte(text)
	for at, b := range lower {
		if 'A' <= b && b <= 'Z' {
			lower[at] += 'a' - 'A'
		}
	}
	return string(lower)
}
