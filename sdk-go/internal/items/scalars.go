package items

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
)

// reading selects the meaning of an unquoted value such as 123 or 0.50, which can be a number or a text.
type reading int

const (
	defaultReading reading = iota
	// alternativeReading is the other meaning, for a field whose type rejects the first.
	alternativeReading
	// springReading is the text that Spring Boot reads.
	springReading
)

const (
	octal       = 8
	decimal     = 10
	utf16Digits = 4
)

var (
	errTooLarge  = errors.New("integer exceeds 64 bits; to store it as a string, put it in quotes")
	errNotFinite = errors.New("number is not finite; to store it as a string, put it in quotes")

	radixOfPrefix = map[string]int{"0b": 2, "0o": 8, "0x": 16}
	digitsOfRadix = map[int]string{2: "01", 8: "01234567", 10: "0123456789", 16: "0123456789abcdefABCDEF"}
)

// Plain returns both readings of a value without a format.
func Plain(text string) (value, alternative any) {
	return readPlain(text, defaultReading), readPlain(text, alternativeReading)
}

// IsAmbiguousOctal reports whether a text such as 0400 is one number in octal, and another in decimal.
func IsAmbiguousOctal(text string) bool {
	_, digits := splitSign(strings.ReplaceAll(strings.TrimSpace(text), "_", ""))
	return hasOnlyDigits(digits, octal) && digits[0] == '0' && len(strings.TrimLeft(digits, "0")) > 1
}

func isOctal(text string) bool {
	_, unsigned := splitSign(text)
	radix, digits := splitRadix(unsigned)
	return radix == octal && hasOnlyDigits(digits, octal)
}

// readPlain reads a value without a format. By default it is a text, unless a boolean or a number prints the same.
func readPlain(text string, r reading) any {
	var typed any
	var err error
	switch trimmed := strings.TrimSpace(text); {
	case trimmed == "true", trimmed == "false":
		typed = trimmed == "true"
	case isInteger(trimmed):
		typed, err = parseInteger(trimmed, decimal)
	case isOctal(trimmed):
		typed, err = parseInteger(strings.Replace(trimmed, "0o", "", 1), octal)
	case isFloat(trimmed):
		typed, err = parseFloat(trimmed)
	}
	if typed == nil || err != nil || r == springReading {
		return text
	}
	return r.choose(typed, text, fmt.Sprint(typed) == text)
}

func (r reading) choose(typed any, text string, isTypedByDefault bool) any {
	if isTypedByDefault == (r == defaultReading) {
		return typed
	}
	return text
}

func splitSign(text string) (sign, unsigned string) {
	if text != "" && isOneOf(text[0], "+-") {
		return text[:1], text[1:]
	}
	return "", text
}

// splitRadix returns the radix that a prefix such as 0x selects, and the digits after it.
func splitRadix(unsigned string) (radix int, digits string) {
	prefix := unsigned[:min(len(unsigned), len("0x"))]
	if radix, hasPrefix := radixOfPrefix[prefix]; hasPrefix {
		return radix, unsigned[len(prefix):]
	}
	return decimal, unsigned
}

func hasOnlyDigits(text string, radix int) bool {
	return text != "" && strings.TrimLeft(text, digitsOfRadix[radix]) == ""
}

func isInteger(text string) bool {
	_, unsigned := splitSign(text)
	return hasOnlyDigits(unsigned, decimal)
}

// isFloat accepts only decimal numbers. strconv would also accept hexadecimal ones, and "inf".
func isFloat(text string) bool {
	_, unsigned := splitSign(text)
	mantissa, exponent := splitBeforeAny(unsigned, "eE")
	return hasOnlyDigits(strings.Replace(mantissa, ".", "", 1), decimal) && (exponent == "" || isInteger(exponent[1:]))
}

// parseInteger converts digits with an optional sign. It fails if they need more than 64 bits.
func parseInteger(text string, radix int) (json.Number, error) {
	if signed, err := strconv.ParseInt(text, radix, 64); err == nil {
		return json.Number(strconv.FormatInt(signed, decimal)), nil
	}
	if unsigned, err := strconv.ParseUint(strings.TrimPrefix(text, "+"), radix, 64); err == nil {
		return json.Number(strconv.FormatUint(unsigned, decimal)), nil
	}
	return "", errTooLarge
}

// parseFloat returns the number as Rust prints it, because that text decides whether a plain value is a number.
func parseFloat(text string) (json.Number, error) {
	const fixedMin, fixedLimit = 1e-5, 1e16

	value, err := strconv.ParseFloat(text, 64)
	if err != nil || math.IsInf(value, 0) || math.IsNaN(value) {
		return "", errNotFinite
	}
	digits, exponent := formatFloat(value, fixedMin, fixedLimit)
	if exponent == 0 {
		return json.Number(withPoint(digits)), nil
	}
	return json.Number(fmt.Sprintf("%se%+d", digits, exponent)), nil
}

// formatFloat returns the shortest digits of a number. The exponent is 0 for the magnitudes within the bounds.
func formatFloat(value, fixedMin, fixedLimit float64) (digits string, exponent int) {
	if magnitude := math.Abs(value); fixedMin <= magnitude && magnitude < fixedLimit {
		return strconv.FormatFloat(value, 'f', -1, 64), 0
	}
	digits, power, _ := strings.Cut(strconv.FormatFloat(value, 'e', -1, 64), "e")
	exponent, _ = strconv.Atoi(power)
	return digits, exponent
}

func withPoint(digits string) string {
	if strings.Contains(digits, ".") {
		return digits
	}
	return digits + ".0"
}

// cutHex reads a code of exactly this many hexadecimal digits.
func cutHex(text string, digits int) (code rune, rest string, ok bool) {
	if len(text) < digits {
		return 0, "", false
	}
	number, err := strconv.ParseUint(text[:digits], 16, 32)
	return rune(number), text[digits:], err == nil
}

// cutUTF16 reads the digits after \u, and for a surrogate also the escape of its other half.
func cutUTF16(text string) (character rune, rest string, ok bool) {
	first, rest, ok := cutHex(text, utf16Digits)
	if !ok || !utf16.IsSurrogate(first) {
		return first, rest, ok
	}

	rest, hasSecond := strings.CutPrefix(rest, `\u`)
	second, rest, ok := cutHex(rest, utf16Digits)
	character = utf16.DecodeRune(first, second)
	return character, rest, hasSecond && ok && character != unicode.ReplacementChar
}

// cutSignedUTF16 also accepts a plus in place of the first digit, as a publisher does in properties.
func cutSignedUTF16(text string) (character rune, rest string, ok bool) {
	if unsigned, hasSign := strings.CutPrefix(text, "+"); hasSign {
		return cutHex(unsigned, utf16Digits-1)
	}
	return cutUTF16(text)
}

// unescape resolves \u and the named escapes. Any other character after a backslash stands for itself.
func unescape(text string, named map[byte]byte) (string, error) {
	var result strings.Builder
	for {
		before, rest, _ := strings.Cut(text, `\`)
		result.WriteString(before)
		if rest == "" {
			return result.String(), nil
		}

		text = rest[1:]
		if replacement, isNamed := named[rest[0]]; isNamed {
			result.WriteByte(replacement)
		} else if rest[0] != 'u' {
			result.WriteByte(rest[0])
		} else if character, after, ok := cutSignedUTF16(text); ok {
			result.WriteRune(character)
			text = after
		} else {
			return "", errors.New(`invalid \u escape, write a backslash as \\`)
		}
	}
}
