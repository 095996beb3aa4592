package config

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/folkmoot/folkmoot/sdk-go/internal/redaction"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// applicationError is the error of a type, a validator or a callback, which may quote a secret in any encoding.
type applicationError struct {
	// step says which of them has failed.
	step  string
	paths []string
	cause error
}

func (e *applicationError) Error() string { return fmt.Sprintf("%s: %v", e.step, e.cause) }

// reasonForStore returns the text for the reader's reports and for the release's state. If the configuration has
// secrets, the application's text stays in its process (CF-24).
func reasonForStore(err error, hasSecrets bool) string {
	failed, isFromApplication := errors.AsType[*applicationError](err)
	if !isFromApplication || !hasSecrets {
		return redaction.Redact(messageOf(err))
	}

	summary := failed.step + "; the details may contain a secret, see the application's log"
	if strings.Contains(messageOf(err), octalAdvice) {
		summary += "; " + octalAdvice
	}
	for _, path := range failed.paths {
		summary += fmt.Sprintf(" path=%q", path)
	}
	return summary
}

var (
	nonLetters = regexp.MustCompile(`[^A-Za-z]+`)
	secretName = regexp.MustCompile(`(?i:password|passwd|secret|token|(?:api|access|secret|private)key)$`)
)

// namedSecrets returns the texts of a configuration that are named like secrets, which may not be encrypted (C-21).
func namedSecrets(tree any) (secrets []string) {
	list, _ := tree.([]any)
	for _, element := range list {
		secrets = append(secrets, namedSecrets(element)...)
	}

	object, _ := tree.(map[string]any)
	for name, value := range object {
		if text, isText := value.(string); isText && secretName.MatchString(nonLetters.ReplaceAllString(name, "")) {
			secrets = append(secrets, text)
		}
		secrets = append(secrets, namedSecrets(value)...)
	}
	return secrets
}

// fault adds the namespace, the environment and the revision to the cause of a rejection.
func (s *settings) fault(c content, code store.Code, namespace string, cause error) error {
	err := store.Errorf(code, "%s namespace=%q%s revision=%d", cause, namespace, s.store.EnvironmentField(), c.revision)
	err.Cause = cause
	return err
}
