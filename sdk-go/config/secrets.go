package config

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"filippo.io/age"

	"github.com/folkmoot/folkmoot/sdk-go/internal/cachefiles"
	"github.com/folkmoot/folkmoot/sdk-go/internal/environments"
	"github.com/folkmoot/folkmoot/sdk-go/internal/items"
	"github.com/folkmoot/folkmoot/sdk-go/internal/redaction"
	"github.com/folkmoot/folkmoot/sdk-go/internal/textfile"
)

// A ciphertext is a prefix, the fingerprint of its recipients, a colon, and an age file in Base64 (CF-24). The file
// holds the line config/NAMESPACE/, after the prefix of the environment if there is one, and then the value.
const (
	ciphertextMark = "folkmoot-age"
	literalPrefix  = "folkmoot-age-literal:"
)

// A decryption tries each key with each recipient, so these limits bound its time.
const (
	secretsMax      = 500
	keysMax         = 8
	keyFileBytesMax = 64 << 10
	headerLinesMax  = 40
	headerBytesMax  = 32 << 10
)

var (
	errDamagedSecret  = errors.New("ciphertext of a secret is damaged, publish the secret again")
	errOtherNamespace = errors.New(
		"secret was encrypted for another namespace, read that one by its name, or use `config copy-secret`")
	errOtherEnvironment = errors.New(
		"secret was not encrypted for this environment, use `config copy-secret --from-environment`")
	errUnbound = errors.New("secret is from an earlier build, and not yet bound to its namespace; " +
		"run `folkmoot config recipients set` with the current recipients and the key")
	// bindingLine captures the environment and the namespace.
	bindingLine = regexp.MustCompile(
		"^(?:" + regexp.QuoteMeta(environments.Prefix) + "(" + environments.NamePattern + ")/)?config/([^/]*)/\n")
)

// binding is the only place where a ciphertext is valid: a namespace, in one environment or for "" in none.
type binding struct{ environment, namespace string }

// valueOf returns the value in a plaintext, if that was made for this place.
func (b binding) valueOf(plaintext string) (string, error) {
	line := bindingLine.FindStringSubmatch(plaintext)
	switch {
	case line == nil && b.environment == "":
		return "", errUnbound
	// Unbound secrets are older than environments, so one that lies in an environment was copied there.
	case line == nil || line[1] != b.environment:
		return "", errOtherEnvironment
	case line[2] != b.namespace:
		return "", errOtherNamespace
	}
	return plaintext[len(line[0]):], nil
}

func (l layers) mayHaveCiphertext() bool {
	for _, stored := range l {
		for _, value := range stored {
			if strings.Contains(value, ciphertextMark) {
				return true
			}
		}
	}
	return false
}

// decryptItems returns the items of one namespace in the clear. It reads the key file only if there is a secret.
func decryptItems(place binding, stored itemSet, keyFile string) (map[string][]byte, error) {
	loadKeys := sync.OnceValues(func() ([]age.Identity, error) { return readKeys(keyFile) })
	count := 0
	decryptNext := func(ciphertext string) (items.Scalar, error) {
		count++
		if count > secretsMax {
			return items.Scalar{}, fmt.Errorf("namespace has too many secrets, use several namespaces limit=%d", secretsMax)
		}
		keys, err := loadKeys()
		if err != nil {
			return items.Scalar{}, err
		}
		return decrypt(place, ciphertext, keys)
	}

	decrypted := make(map[string][]byte, len(stored))
	for _, path := range slices.Sorted(maps.Keys(stored)) {
		item, err := items.Decrypt(path, []byte(stored[path]), decryptNext)
		if err != nil {
			return nil, fmt.Errorf("%w item=%q", err, shorten(path, pathCharsMax))
		}
		decrypted[path] = item
	}
	return decrypted, nil
}

func decrypt(place binding, ciphertext string, keys []age.Identity) (items.Scalar, error) {
	// A .txt item keeps the line break that a shell has added.
	_, rest, _ := strings.Cut(strings.TrimSpace(ciphertext), ":")
	_, encoded, _ := strings.Cut(rest, ":")
	file, err := base64.StdEncoding.Strict().DecodeString(encoded)
	if err != nil || !hasBoundedHeader(file) {
		return items.Scalar{}, errDamagedSecret
	}

	plaintext, err := age.Decrypt(bytes.NewReader(file), keys...)
	if _, lacksKey := errors.AsType[*age.NoIdentityMatchError](err); lacksKey {
		return items.Scalar{}, errors.New(
			"secret is encrypted to other keys than those in the key file, use the key of one of its recipients")
	}
	if err != nil {
		return items.Scalar{}, errDamagedSecret
	}
	text, err := io.ReadAll(plaintext)
	if err != nil {
		return items.Scalar{}, errDamagedSecret
	}

	value, err := place.valueOf(string(text))
	if err != nil {
		return items.Scalar{}, err
	}
	redaction.Remember(value)
	return items.Scalar{Text: value, IsLiteral: strings.HasPrefix(ciphertext, literalPrefix)}, nil
}

func hasBoundedHeader(file []byte) bool {
	end := bytes.Index(file[:min(len(file), headerBytesMax)], []byte("\n--- "))
	return end >= 0 && bytes.Count(file[:end+1], []byte("\n")) < headerLinesMax
}

func readKeys(file string) ([]age.Identity, error) {
	if file == "" {
		return nil, errors.New("secret is encrypted and no key is set, name the key file in FOLKMOOT_AGE_KEY_FILE")
	}
	if strings.Contains(file, "AGE-SECRET-KEY-") {
		return nil, errors.New("name of the key file is a private key, write the key to a file and pass its path")
	}

	text, err := cachefiles.ReadRegular(file, keyFileBytesMax)
	if err == nil {
		text, err = textfile.Decode(text)
	}
	var keys []age.Identity
	if err == nil {
		keys, err = parseKeys(string(text))
	}
	if err != nil {
		return nil, fmt.Errorf("key file cannot be used: %w file=%q", err, file)
	}
	return keys, nil
}

// parseKeys reads the format of age-keygen. It drops the errors of the library, which may quote a part of a key.
func parseKeys(text string) ([]age.Identity, error) {
	var keys []age.Identity
	for index, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		parsed, err := age.ParseIdentities(strings.NewReader(line))
		if err != nil {
			return nil, fmt.Errorf("expected a private key of age without a passphrase line=%d", index+1)
		}
		keys = append(keys, parsed...)
	}
	if len(keys) == 0 || len(keys) > keysMax {
		return nil, fmt.Errorf("expected 1 to %d keys count=%d", keysMax, len(keys))
	}
	return keys, nil
}

// keyFileDigest changes with the content of the file. An unreadable file counts as empty.
func keyFileDigest(file string) string {
	content, _ := cachefiles.ReadRegular(file, keyFileBytesMax)
	return digest(content)
}
