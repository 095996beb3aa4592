package store

import (
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/pelletier/go-toml/v2"
)

func TestC8_TheCodesAreThoseOfTheManifest(t *testing.T) {
	text, err := os.ReadFile("../../../testing/conformance/api.toml")
	if err != nil {
		t.Fatal(err)
	}
	var manifest struct {
		Error []struct {
			Code         Code
			Retryable    bool
			MaybeApplied bool `toml:"maybe_applied"`
		}
	}
	if err := toml.Unmarshal(text, &manifest); err != nil {
		t.Fatal(err)
	}

	var listed []Code
	for _, wanted := range manifest.Error {
		// Go does not fork, and has no public watch that could overflow.
		if wanted.Code == "FORKED" || wanted.Code == "OVERFLOW" {
			continue
		}
		listed = append(listed, wanted.Code)
		got := Errorf(wanted.Code, "")
		if got.Retryable() != wanted.Retryable || got.MaybeApplied != wanted.MaybeApplied {
			t.Errorf("the manifest has other properties: %+v", wanted)
		}
	}

	// Reflection cannot list constants.
	source, err := os.ReadFile("errors.go")
	if err != nil {
		t.Fatal(err)
	}
	var declared []Code
	for _, match := range regexp.MustCompile(`Code = "(\w+)"`).FindAllSubmatch(source, -1) {
		declared = append(declared, Code(match[1]))
	}

	slices.Sort(listed)
	slices.Sort(declared)
	if !slices.Equal(listed, declared) {
		t.Errorf("the codes differ manifest=%v sdk=%v", listed, declared)
	}
}
