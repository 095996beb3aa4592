// Package environments maps the name of an environment to its key prefix (C-22), as environments.rs of the Rust SDK does.
package environments

import (
	"fmt"
	"regexp"
)

const (
	// Variable holds the default environment.
	Variable = "FOLKMOOT_ENVIRONMENT"
	// Prefix begins the keys of all environments.
	Prefix = ".folkmoot/environments/"
	// NamePattern matches a valid name.
	NamePattern = `[a-z0-9][a-z0-9._-]{0,62}`

	shownCharsMax = 126
)

var validName = regexp.MustCompile("^" + NamePattern + "$")

// PrefixOf returns the key prefix of an environment. The empty name stands for none, and has no prefix.
func PrefixOf(name string) (string, error) {
	if name == "" {
		return "", nil
	}
	if !validName.MatchString(name) {
		return "", fmt.Errorf("invalid environment, use up to 63 lowercase letters, digits, '-', '_' and '.', and begin "+
			"with a letter or digit environment=%.*q", shownCharsMax, name)
	}
	return Prefix + name + "/", nil
}
