package items

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// ciphertextMark begins both kinds of ciphertext.
const ciphertextMark = "folkmoot-age"

var (
	// A literal gets no quotes, so it must not contain syntax.
	literalPattern = regexp.MustCompile(`^[\w+.:-]*[\w+.]$`)
	dotenvEscapes  = strings.NewReplacer(`\`, `\\`, `"`, `\"`)
)

// Scalar is the content of a secret.
type Scalar struct {
	Text string
	// IsLiteral is set if quotes would change the meaning, as for a number in YAML.
	IsLiteral bool
}

// slot is a ciphertext and its bytes in the source, with its quotes.
type slot struct {
	start, end int
	ciphertext string
}

func isCiphertext(text string) bool {
	return strings.HasPrefix(text, ciphertextMark+":") || strings.HasPrefix(text, ciphertextMark+"-literal:")
}

// noteValue records a value if it is a ciphertext. Parsers call it in the order of the text.
func (s *source) noteValue(start, end int, value any) {
	text, _ := value.(string)
	if isCiphertext(text) {
		s.secrets = append(s.secrets, slot{start, end, text})
	}
}

// Decrypt returns the item with each ciphertext replaced by its content, or the first error of decrypt.
// An invalid item stays as it is, because [Trees] reports it.
func Decrypt(path string, item []byte, decrypt func(ciphertext string) (Scalar, error)) ([]byte, error) {
	if !bytes.Contains(item, []byte(ciphertextMark)) {
		return item, nil
	}
	parsed, err := parseItem(path, string(item), defaultReading, new(treeSize))
	if err != nil || len(parsed.secrets) == 0 {
		return item, nil
	}

	format, isDocument := formats[suffixOf(path)]
	decrypted := make([]byte, 0, len(item))
	end := 0
	for _, slot := range parsed.secrets {
		secret, err := decrypt(slot.ciphertext)
		if err != nil {
			return nil, err
		}
		if !utf8.ValidString(secret.Text) || (secret.IsLiteral && !literalPattern.MatchString(secret.Text)) {
			return nil, errors.New("ciphertext of a secret is damaged, publish the secret again")
		}

		if isDocument && !secret.IsLiteral {
			secret.Text = format.quote(secret.Text)
		}
		decrypted = append(decrypted, parsed.text[end:slot.start]...)
		decrypted = append(decrypted, secret.Text...)
		end = slot.end
	}
	return append(decrypted, parsed.text[end:]...), nil
}

// quoteJSON writes the form of string that JSON, TOML and YAML have in common.
func quoteJSON(text string) string {
	return `"` + escape(text, "\"\\\u2028\u2029\ufeff\ufffe\uffff") + `"`
}

func quoteDotenv(text string) string {
	return `"` + dotenvEscapes.Replace(text) + `"`
}

func quoteProperty(text string) string {
	escaped := escape(text, `\,`)
	// A separator at the start of a value would count as the end of the key.
	if text != "" && isOneOf(text[0], " =:") {
		return `\` + escaped
	}
	return escaped
}

// escape writes control characters and the special ones as \uXXXX.
func escape(text, special string) string {
	var escaped strings.Builder
	for _, next := range text {
		if unicode.IsControl(next) || strings.ContainsRune(special, next) {
			fmt.Fprintf(&escaped, `\u%04x`, next)
		} else {
			escaped.WriteRune(next)
		}
	}
	return escaped.String()
}
