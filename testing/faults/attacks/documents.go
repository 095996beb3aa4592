package main

import (
	"fmt"
	"strings"
)

// A bulk is a way to fill a document so that it takes much more memory or time than its size suggests.
type bulk string

const (
	manyNumbers bulk = "numbers"
	manyTexts   bulk = "texts"
	manyObjects bulk = "objects"
	manyFields  bulk = "fields"
	deepLists   bulk = "deep-lists"
	deepObjects bulk = "deep-objects"
	longText    bulk = "long-text"
	longNumber  bulk = "long-number"
	// References that multiply: aliases in YAML, $ref in a schema, and a large index in a properties file.
	references bulk = "references"
	notUTF8    bulk = "not-utf-8"
)

var bulks = []bulk{
	manyNumbers, manyNumbers, manyTexts, manyObjects, manyFields, manyFields,
	deepLists, deepObjects, longText, longNumber, references, notUTF8,
}

// Each level of references doubles the expanded size.
const referenceLevels = 40

// repeated repeats a text up to a size in bytes.
func repeated(text string, bytes int) string { return strings.Repeat(text, bytes/len(text)) }

// numbered repeats a format with rising numbers, up to a size in bytes.
func numbered(format string, bytes int) string {
	var text strings.Builder
	for number := 0; text.Len() < bytes; number++ {
		fmt.Fprintf(&text, format, number)
	}
	return text.String()
}

// json returns a JSON value of about that many bytes.
func (b bulk) json(bytes int) string {
	switch b {
	case manyNumbers:
		return "[" + repeated("0,", bytes) + "0]"
	case manyTexts:
		return "[" + numbered(`"%x",`, bytes) + `""]`
	case manyObjects:
		return "[" + repeated(`{"":0},`, bytes) + "{}]"
	case manyFields:
		return "{" + numbered(`"%x":"",`, bytes) + `"":""}`
	case deepLists:
		return repeated("[", bytes/2) + repeated("]", bytes/2)
	case deepObjects:
		depth := bytes / len(`{"a":}`)
		return strings.Repeat(`{"a":`, depth) + "0" + strings.Repeat("}", depth)
	case longText:
		return `"` + repeated("x", bytes) + `"`
	case longNumber:
		return repeated("9", bytes)
	case references:
		levels := joined(referenceLevels, ",", func(level int) string {
			return fmt.Sprintf(`"%d":{"allOf":[{"$ref":"#/$defs/%d"},{"$ref":"#/$defs/%[2]d"}]}`, level+1, level)
		})
		return fmt.Sprintf(`{"$ref":"#/$defs/%d","$defs":{"0":{"writeOnly":true},%s}}`, referenceLevels, levels)
	default:
		return string(noise[:bytes])
	}
}

// item returns a configuration item of about that many bytes, in the format of a suffix.
func (b bulk) item(suffix string, bytes int) string {
	hasLines := suffix == ".toml" || suffix == ".properties" || suffix == ".env"
	switch {
	case suffix == ".yaml" && b == references:
		return "a0: &a0 " + longText.json(bytes) + "\n" + joined(referenceLevels, "\n", func(level int) string {
			return fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]", level+1, level)
		})
	case !hasLines:
		return b.json(bytes)
	case b == manyFields:
		return numbered("k%x=1\n", bytes)
	case b == manyObjects:
		return numbered("k%x"+strings.Repeat(".a", 20)+"=1\n", bytes)
	case b == deepObjects:
		return repeated("a.", bytes) + "a=1"
	case b == references:
		return "a[2000000000]=1"
	default:
		return "a=" + b.json(bytes)
	}
}
