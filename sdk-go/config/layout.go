package config

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
)

// The names of the keys below config/NAMESPACE/.
const (
	headName         = "head"
	stagedName       = "head.staged"
	stateName        = "head.state"
	rolloutStateName = "head.state.rollout"
	itemsFolder      = "items/"
	recordsFolder    = "releases/"
	valuesFolder     = "values/"
	readersFolder    = "readers/"
)

const (
	digestChars = 32
	allPercent  = 100
	// idLabel selects a reader by its id.
	idLabel = "id"
)

var errDamaged = errors.New("record is damaged")

// isPlain reports whether a namespace is a prefix of plain keys, which has neither releases nor reports.
func isPlain(namespace string) bool { return strings.HasSuffix(namespace, "/") }

func keyOf(namespace, name string) string { return "config/" + namespace + "/" + name }

func itemsPrefix(namespace string) string {
	if isPlain(namespace) {
		return namespace
	}
	return keyOf(namespace, itemsFolder)
}

// ownIndex returns the index of the last namespace with releases, or -1. A reader joins its batches there.
func ownIndex(namespaces []string) int {
	index := len(namespaces) - 1
	for index >= 0 && isPlain(namespaces[index]) {
		index--
	}
	return index
}

// itemSet holds the items of a namespace by their paths, as stored: secrets are still encrypted.
type itemSet map[string]string

// apply sets the changed items, and removes those whose change is nil.
func (s itemSet) apply(changes map[string]*string) {
	for path, value := range changes {
		if value == nil {
			delete(s, path)
		} else {
			s[path] = *value
		}
	}
}

func (s itemSet) digest() string {
	digests := map[string]string{}
	for path, value := range s {
		digests[path] = digest([]byte(value))
	}
	return digest(encode(digests))
}

// layers holds the items of a reader by their namespaces.
type layers map[string]itemSet

func (l layers) equal(other layers) bool { return maps.EqualFunc(l, other, maps.Equal) }

func (l layers) isEmpty() bool {
	for _, items := range l {
		if len(items) > 0 {
			return false
		}
	}
	return true
}

// head is the content of the key that each release writes.
type head struct {
	// Release is the one that the items hold.
	Release int64 `json:"release"`
	// Items is the digest of its items, which reveals a plain put.
	Items string `json:"items"`
	// Stable is the stable release when the head was written, or 0.
	Stable  int64 `json:"stable"`
	Retries int64 `json:"retries"`
	// Oldest is the first release whose state is complete.
	Oldest  int64    `json:"oldest"`
	Rollout *rollout `json:"rollout"`
	// HasSecrets is set if the schema or a kept release marks a secret.
	HasSecrets bool `json:"has_secrets"`
}

// rollout describes the readers that receive the staged values.
type rollout struct {
	Release int64             `json:"release"`
	Labels  map[string]string `json:"labels"`
	Percent *int64            `json:"percent"`
}

// selects reports whether a reader has all labels and lies within the percentage (CF-8).
func (r *rollout) selects(namespace string, reader *identity) bool {
	// A record without the field for labels is damaged, and must not select all readers.
	if r == nil || r.Labels == nil || reader == nil {
		return false
	}
	for name, wanted := range r.Labels {
		if value, exists := reader.label(name); !exists || value != wanted {
			return false
		}
	}
	return r.Percent == nil || rolloutPosition(namespace, reader.ID) < *r.Percent
}

// rolloutPosition returns a number from 0 to 99.
func rolloutPosition(namespace, id string) int64 {
	const basisPoints = 10_000
	hash := sha256.Sum256([]byte(namespace + ":" + id))
	return int64(binary.BigEndian.Uint64(hash[:]) % basisPoints / allPercent)
}

// unescapeSeparators undoes the only escapes that Go adds to those of Rust. Its first pair skips escaped backslashes.
var unescapeSeparators = strings.NewReplacer(`\\`, `\\`, `\u2028`, "\u2028", `\u2029`, "\u2029")

// encode returns the same JSON as the other SDKs, because readers compare its digests.
func encode(value any) []byte {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(value) // All records and trees can be encoded.
	return []byte(unescapeSeparators.Replace(strings.TrimSuffix(text.String(), "\n")))
}

func hashHex(content []byte) string {
	hash := sha256.Sum256(content)
	return hex.EncodeToString(hash[:])
}

// digest returns the shortened hash by which records name a value.
func digest(content []byte) string { return hashHex(content)[:digestChars] }

// decodeChanges reads the values of a release, which are a protobuf map from paths to optional bytes.
func decodeChanges(message []byte) (map[string]*string, error) {
	const (
		entriesField = 1
		pathField    = 1
		valueField   = 2
		bytesField   = 1
	)

	changes := map[string]*string{}
	err := eachField(message, entriesField, func(entry []byte) error {
		var path string
		pathErr := eachField(entry, pathField, func(text []byte) error {
			path = string(text)
			return nil
		})
		if pathErr != nil || !utf8.ValidString(path) {
			return errDamaged
		}

		changes[path] = nil
		return eachField(entry, valueField, func(value []byte) error {
			return eachField(value, bytesField, func(content []byte) error {
				changes[path] = new(string(content))
				return nil
			})
		})
	})
	return changes, err
}

// eachField visits each occurrence of a field with bytes, a text or a message.
func eachField(message []byte, wanted protowire.Number, visit func([]byte) error) error {
	for len(message) > 0 {
		number, wireType, length := protowire.ConsumeField(message)
		if length < 0 || number == wanted && wireType != protowire.BytesType {
			return errDamaged
		}
		if number == wanted {
			_, _, tagLength := protowire.ConsumeTag(message)
			content, _ := protowire.ConsumeBytes(message[tagLength:])
			if err := visit(content); err != nil {
				return err
			}
		}
		message = message[length:]
	}
	return nil
}
