// Package redaction masks the secrets in an application's text before the store gets it (C-21).
//
// Credentials in URLs and tokens are recognized by their form. Other secrets are recognized because this process has
// loaded them, through any of its clients.
package redaction

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

const (
	mask = "***"
	// A shorter secret would mask parts of ordinary words and numbers.
	secretBytesMin = 4
	// Beyond these limits, the oldest secrets are forgotten.
	secretsMax      = 4096
	secretsBytesMax = 4 << 20
	// The rest of a text is dropped. The store keeps far less.
	textBytesMax = 64 << 10
)

// Each form is a credential, between the optional groups before and after. The Rust SDK explains them.
var forms = []*regexp.Regexp{
	regexp.MustCompile(`(?<before>://)(?:[^ \n/:]*:[^ \n]*|[^ \n/:]+)(?<after>@)`),
	regexp.MustCompile(`(?<before>[?&][\w-]*(?i:password|secret|token|key|signature|sig)=)[^ \n&"']+`),
	regexp.MustCompile(`(?<before>(?:^|[ \n;"'(])(?i:password|pwd)=)(?:'[^'\n]*'|[^ \n;"']+)`),
	regexp.MustCompile(`(?<before>[[:alnum:]]:)[^ \n/][^ \n]*(?<after>@(?:tcp|unix)\()`),
	regexp.MustCompile(`(?<before>folkmoot_[[:alnum:].-]+_)[[:alnum:]]{20,}`),
	regexp.MustCompile(`(?:eyJ[\w-]{8}|eyj(?:hbgci|0exai|rawqi))[\w-]*\.[\w.-]+`),
	regexp.MustCompile(`(?<before>AGE-SECRET-KEY-1)[[:alnum:]]+`),
	regexp.MustCompile(`(?<before>BEGIN [A-Z ]*PRIVATE KEY-----)[[:alnum:][:space:]+/=\\]{20,}`),
	regexp.MustCompile(`(?<before>[[:alnum:]]:)[^ \n/][^ \n]*(?<after>@(?:[\w.-]+|\[[[:xdigit:]:]+\]):[0-9])`),
	regexp.MustCompile(`(?<before>(?i:password|passwd|passphrase|pwd|_pass|secret|token|(?:api|access|account|secret|private)[_-]?key) ?= ?)(?:b?'[^'\n]*'|\\?"[^"\n]*"|[^ \n;&"']+)`),
	regexp.MustCompile(`(?<before>(?i:password|passwd|passphrase|pwd|_pass|secret|token|(?:api|access|account|secret|private)[_-]?key)(?:\\?["'])?: ?|--password\\?["'], ?)(?:b?'[^'\n]*'|\\?"[^"\n]*")`),
	regexp.MustCompile(`(?<before>(?i:password|passwd|api-key|-token): )[^ \n]*[^[:alpha:] \n,.:;)][^ \n]*`),
	regexp.MustCompile(`(?<before>--password |<password>|["']-p|(?:-u|--user)(?:\\?["'],)? (?:\\?["'])?[^ \n:"']+:)[^ \n"']+`),
	regexp.MustCompile(`(?<before>(?i:authorization)[^[:alnum:]\n]{1,8}(?i:basic|bearer|token) )[[:word:]+/=.~-]+`),
	regexp.MustCompile(`(?<before>:\\+/\\+/)[^ \n/:]*:[^ \n]*(?<after>@)`),
}

var known struct {
	sync.RWMutex
	// secrets has the newest first.
	secrets []string
}

// Remember makes [Redact] mask these secrets, also if they are quoted with escapes.
func Remember(secrets ...string) {
	var added []string
	for _, secret := range secrets[:min(len(secrets), secretsMax)] {
		// A token has a form, and would evict other secrets with each renewal.
		if secret = strings.TrimSpace(secret); len(secret) >= secretBytesMin && withoutForms(secret) == secret {
			quoted := strconv.Quote(secret)
			added = append(added, secret, quoted[1:len(quoted)-1])
		}
	}
	if added == nil {
		return
	}

	known.Lock()
	defer known.Unlock()
	seen := make(map[string]bool)
	bytes := 0
	known.secrets = slices.DeleteFunc(append(added, known.secrets...), func(secret string) bool {
		if seen[secret] {
			return true
		}
		seen[secret] = true
		bytes += len(secret)
		return len(seen) > secretsMax || bytes > secretsBytesMax
	})
}

// Redact returns text with *** in place of each secret. Cut a text only afterwards, or half a secret would remain.
func Redact(text string) string {
	if text == "" {
		return text
	}
	return withoutForms(withoutKnown(text[:min(len(text), textBytesMax)]))
}

func withoutForms(text string) string {
	for _, form := range forms {
		text = form.ReplaceAllString(text, "${before}"+mask+"${after}")
	}
	return text
}

// withoutKnown masks each run of bytes that belong to a secret. Secrets may overlap, so all are found before any is
// replaced.
func withoutKnown(text string) string {
	known.RLock()
	defer known.RUnlock()
	isSecret := make([]bool, len(text))
	for _, secret := range known.secrets {
		for end := 0; strings.Contains(text[end:], secret); {
			start := end + strings.Index(text[end:], secret)
			end = start + len(secret)
			for at := start; at < end; at++ {
				isSecret[at] = true
			}
		}
	}

	var masked strings.Builder
	for at := range len(text) {
		if !isSecret[at] {
			masked.WriteByte(text[at])
		} else if at == 0 || !isSecret[at-1] {
			masked.WriteString(mask)
		}
	}
	return masked.String()
}
