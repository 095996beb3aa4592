package items

import (
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

var base60Pattern = regexp.MustCompile(`^\d[\d_]*(:[0-5]?\d)+(\.[\d_]*)?$`)

// readYAML reads an unquoted value. A value that fails does so in every reading.
func readYAML(text string, r reading) (any, error) {
	typed, err := coreValue(text)
	if r == springReading {
		property, _ := springValue(text)
		return property, err
	}
	if typed == nil || err != nil {
		return nil, err
	}

	// 0123 is 83 in YAML 1.1, 123 in YAML 1.2, and often a PIN.
	_, unsigned := splitSign(text)
	return r.choose(typed, text, !isInteger(text) || !isPadded(unsigned)), nil
}

func isPadded(digits string) bool {
	return len(digits) > 1 && digits[0] == '0'
}

func withoutUnderscores(text string) string {
	return strings.ReplaceAll(text, "_", "")
}

// coreValue returns the value in the core schema of YAML 1.2. Like most parsers, it also accepts 1_000 and 0b1.
func coreValue(text string) (any, error) {
	switch text {
	case "", "~", "null", "Null", "NULL":
		return nil, nil
	case "true", "True", "TRUE":
		return true, nil
	case "false", "False", "FALSE":
		return false, nil
	}

	sign, unsigned := splitSign(text)
	switch unsigned {
	case ".inf", ".Inf", ".INF", ".nan", ".NaN", ".NAN":
		return nil, errNotFinite
	}

	if radix, digits := splitRadix(unsigned); hasOnlyGroups(digits, radix) {
		return parseInteger(sign+withoutUnderscores(digits), radix)
	}
	if isFloat(text) {
		return parseFloat(text)
	}
	return text, nil
}

// hasOnlyGroups accepts 1_000, but no groups in a decimal with a leading zero, such as 0_1.
func hasOnlyGroups(digits string, radix int) bool {
	if radix == decimal && isPadded(digits) {
		return hasOnlyDigits(digits, radix)
	}
	for group := range strings.SplitSeq(digits, "_") {
		if !hasOnlyDigits(group, radix) {
			return false
		}
	}
	return true
}

// springValue returns the property that Spring makes of a value, and whether YAML 1.1 takes it for a boolean or a number.
func springValue(text string) (property string, isTyped bool) {
	switch text {
	case "", "~", "null", "Null", "NULL":
		return "", false
	case "true", "True", "TRUE", "yes", "Yes", "YES", "on", "On", "ON":
		return "true", true
	case "false", "False", "FALSE", "no", "No", "NO", "off", "Off", "OFF":
		return "false", true
	}

	if number, isNumber := springNumber(splitSign(text)); isNumber {
		return number, true
	}
	return text, false
}

func springNumber(sign, unsigned string) (string, bool) {
	const octal = 8
	const bitsMax = 127

	if unsigned == "" || !isOneOf(unsigned[0], ".0123456789") || strings.HasPrefix(unsigned, "0o") {
		return "", false
	}
	if strings.Contains(unsigned, ":") {
		return base60(sign, unsigned)
	}

	radix, digits := splitRadix(unsigned)
	if radix == decimal && isPadded(digits) {
		radix = octal
		digits = digits[1:]
	}
	digits = withoutUnderscores(digits)
	// The length is checked first, because a conversion takes more than linear time.
	if hasOnlyDigits(digits, radix) && len(strings.TrimLeft(digits, "0")) <= bitsMax {
		number, _ := new(big.Int).SetString(sign+digits, radix)
		return number.String(), number.BitLen() <= bitsMax
	}

	// A float needs a point or an exponent, so 089 is a text.
	if !strings.ContainsAny(unsigned, ".eE") {
		return "", false
	}
	mantissa, exponent := splitBeforeAny(unsigned, "eE")
	return javaDouble(sign + withoutUnderscores(mantissa) + exponent)
}

// base60 converts a number such as 1:30 to 90. An integer with a leading zero, such as 01:30, is a text.
func base60(sign, unsigned string) (string, bool) {
	const base = 60

	if !base60Pattern.MatchString(unsigned) {
		return "", false
	}
	whole, fraction := splitBeforeAny(withoutUnderscores(unsigned), ".")

	// Spring's parser computes with Java's int, which overflows.
	var value int32
	for part := range strings.SplitSeq(whole, ":") {
		digit, err := strconv.ParseInt(part, decimal, 32)
		if err != nil {
			return "", false
		}
		value = value*base + int32(digit)
	}

	if fraction != "" {
		return javaDouble(fmt.Sprintf("%s%d%s", sign, value, fraction))
	}
	if sign == "-" {
		value = -value
	}
	return fmt.Sprint(value), !isPadded(whole)
}

// javaDouble prints a number as Java's Double.toString does.
func javaDouble(text string) (string, bool) {
	const fixedMin, fixedLimit = 1e-3, 1e7

	if !isFloat(text) {
		return "", false
	}
	value, err := strconv.ParseFloat(text, 64)
	if err != nil {
		sign, _ := splitSign(strings.TrimPrefix(text, "+"))
		return sign + "Infinity", true
	}

	digits, exponent := formatFloat(value, fixedMin, fixedLimit)
	if exponent == 0 {
		return withPoint(digits), true
	}
	return fmt.Sprintf("%sE%d", withPoint(digits), exponent), true
}
