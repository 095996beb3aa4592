package store

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// idBytesMax leaves room for a suffix in a registration's id, and hostBytesMax for the hash in a generated id.
	idBytesMax   = 200
	hostBytesMax = 190
	// hashMask keeps six hexadecimal digits.
	hashMask = 0xff_ffff
)

// InstanceID names an application in all recipes (C-20). A server's workers share it, so it never proves ownership.
type InstanceID struct {
	Text string
	// IsChosen is set if it comes from the option or the variable, rather than being generated.
	IsChosen bool
}

// InstanceID returns the client's instance id.
func (s *Store) InstanceID() InstanceID { return s.options.InstanceID }

// Process returns instance:pid, the default description of a holder.
func (s *Store) Process() string { return fmt.Sprintf("%s:%d", s.InstanceID().Text, os.Getpid()) }

// complete checks the id, after taking a missing one from the environment or generating it.
func (id *InstanceID) complete(host string, arguments []string) error {
	ofWrapper := variable("DEFAULT_INSTANCE_ID")
	switch fromVariable := variable("INSTANCE_ID"); {
	case id.IsChosen:
	case fromVariable != "":
		*id = InstanceID{Text: fromVariable, IsChosen: true}
	case ofWrapper != "":
		id.Text = ofWrapper
	case os.Getenv("KUBERNETES_SERVICE_HOST") != "":
		// A pod's host name is its own name, unless it uses the node's network.
		id.Text = sanitizeHost(cmp.Or(os.Getenv("POD_NAME"), host))
	default:
		id.Text = fmt.Sprintf("%s-%06x", sanitizeHost(host), serverHash(os.Getenv("PORT"), arguments))
	}

	if id.Text == "" || len(id.Text) > idBytesMax || !utf8.ValidString(id.Text) || strings.ContainsFunc(id.Text, isForbiddenInID) {
		return Invalid("invalid instance id, set the option or FOLKMOOT_INSTANCE_ID to between 1 and %d bytes "+
			"without slashes, spaces or control characters id=%q", idBytesMax, id.Text)
	}
	return nil
}

func hostName() string {
	name, _ := os.Hostname()
	return cmp.Or(name, "unknown")
}

func isForbiddenInID(character rune) bool {
	return character == '/' || unicode.IsSpace(character) || unicode.IsControl(character)
}

func sanitizeHost(host string) string {
	host = strings.Map(func(character rune) rune {
		if character > unicode.MaxASCII || isForbiddenInID(character) {
			return '-'
		}
		return character
	}, host)
	return host[:min(len(host), hostBytesMax)]
}

// serverHash hashes what tells the servers on a host apart. Rollouts select by id, so the result must never change.
func serverHash(port string, arguments []string) uint32 {
	hash := fnv.New32a()
	for _, part := range append([]string{port}, arguments...) {
		hash.Write([]byte(part + "\x00"))
	}
	return hash.Sum32() & hashMask
}
