package registry

import (
	"encoding/json"
	"errors"
	"math"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/tidwall/gjson"
)

const recordVersion = 1

// decodeRecord returns an instance without the names that its key holds, or nil if its host cannot be called.
// Other clients store metadata in their own formats, so each field is read on its own.
func decodeRecord(value []byte) *Instance {
	record := as[object](parseJSON(value))
	fields := as[object](record["Metadata"])
	instance := newInstance(as[string](record["Addr"]))
	if as[string](record["Addr"]) == "" {
		instance.Host = text(fields["addr"])
		instance.Port = unsigned[uint16](fields["port"])
	}
	if !isCallable(instance.Host) {
		return nil
	}

	if health, isStated := healthOf(record["Metadata"]); isStated {
		instance.Health = health
	}
	reported := newReport(instance.Health, as[string](fields["reason"]), byUnknown)
	instance.setReport(reported, sinceOf(fields))
	if weight, isStated := fields["weight"]; isStated {
		instance.Weight = weightOf(weight)
	}

	for name, value := range as[object](fields["ports"]) {
		if port := unsigned[uint16](value); port != 0 {
			instance.Ports[name] = port
		}
	}
	for name, value := range as[object](fields["attrs"]) {
		instance.Attrs[name] = text(value)
	}
	for _, tag := range as[[]any](fields["tags"]) {
		instance.Tags = append(instance.Tags, text(tag))
	}

	instance.Version = text(fields["version"])
	instance.Zone = text(fields["zone"])
	instance.Incarnation = text(fields["incarnation"])
	instance.TTLSeconds = unsigned[uint64](fields["ttl"])
	instance.Node = text(fields["node"])
	instance.Checks = checksOf(fields["checks"])
	return instance
}

// statedHealth returns the health in a record and its start, even if the address is invalid.
func statedHealth(value []byte) (health Health, sinceMs int64, isStated bool) {
	metadata := as[object](parseJSON(value))["Metadata"]
	health, isStated = healthOf(metadata)
	return health, sinceOf(as[object](metadata)), isStated
}

// healthOf returns the health that metadata states. An unknown state counts as Down, so that states can be added.
func healthOf(metadata any) (health Health, isStated bool) {
	// Some clients store their metadata as JSON within a string.
	if nested, isString := metadata.(string); isString {
		return healthOf(parseJSON([]byte(nested)))
	}

	// Go writes the field of a struct without tags with a capital.
	for _, field := range []string{"health", "Health"} {
		if value, exists := as[object](metadata)[field]; exists {
			if health := Health(strings.ToUpper(text(value))); health.isKnown() {
				return health, true
			}
			return Down, true
		}
	}
	return "", false
}

func sinceOf(fields object) int64 {
	return max(0, int64(unsigned[uint64](fields["since_ms"])))
}

// weightOf reads a decimal number, or a string with one. Anything else counts as 0.
func weightOf(value any) uint32 {
	digits := text(value)
	number, err := strconv.ParseFloat(digits, 64)
	isGoSyntax := strings.ContainsAny(digits, "xX_")
	if errors.Is(err, strconv.ErrSyntax) || isGoSyntax || math.IsNaN(number) || number < 0 {
		return 0
	}
	return uint32(min(math.Ceil(number), math.MaxUint32))
}

// checksOf returns nil if any check is damaged.
func checksOf(value any) []CheckStatus {
	var checks []CheckStatus
	for _, element := range as[[]any](value) {
		fields := as[object](element)
		id, hasID := fields["id"].(string)
		name, hasName := fields["name"].(string)
		status := Health(as[string](fields["status"]))
		if !hasID || !hasName || !status.isKnown() {
			return nil
		}
		checks = append(checks, CheckStatus{ID: id, Name: name, Status: status})
	}
	return checks
}

type object = map[string]any

// parseJSON returns nil for JSON that is invalid or exceeds the limits.
func parseJSON(data []byte) any {
	if len(data) > recordBytesMax || hasTooManyParts(data) || !utf8.Valid(data) || !gjson.ValidBytes(data) {
		return nil
	}
	return valueOf(gjson.ParseBytes(data))
}

// valueOf returns what encoding/json does with UseNumber.
func valueOf(parsed gjson.Result) any {
	switch {
	case parsed.IsObject():
		fields := object{}
		for name, value := range parsed.ForEach {
			fields[name.Str] = valueOf(value)
		}
		return fields
	case parsed.IsArray():
		elements := []any{}
		for _, value := range parsed.ForEach {
			elements = append(elements, valueOf(value))
		}
		return elements
	case parsed.Type == gjson.Number:
		return json.Number(parsed.Raw)
	default:
		return parsed.Value()
	}
}

// as returns a JSON value if it has the type T, and the zero value otherwise.
func as[T any](value any) T {
	typed, _ := value.(T)
	return typed
}

// unsigned returns a JSON integer if it fits into T, and 0 otherwise.
func unsigned[T uint16 | uint64](value any) T {
	number, err := strconv.ParseUint(as[json.Number](value).String(), 10, 64)
	if err != nil || uint64(T(number)) != number {
		return 0
	}
	return T(number)
}

// text returns a string without its quotes, null as empty, and any other value as JSON.
func text(value any) string {
	switch value := value.(type) {
	case nil:
		return ""
	case string:
		return value
	default:
		return jsonText(value)
	}
}

func jsonText(value any) string {
	var encoded strings.Builder
	encoder := json.NewEncoder(&encoded)
	encoder.SetEscapeHTML(false)
	// Records and decoded JSON contain no type that could fail.
	_ = encoder.Encode(value)
	return strings.TrimSuffix(encoded.String(), "\n")
}
