package redaction

import (
	"testing"

	"github.com/folkmoot/folkmoot/sdk-go/internal/vectors"
)

func TestC21_SecretsAreMaskedAsInRust(t *testing.T) {
	type vector struct {
		Loaded       []string
		Text, Stored string
	}
	for _, vector := range vectors.Load[vector](t, "../../testdata/redaction.json") {
		Remember(vector.Loaded...)
		if stored := Redact(vector.Text); stored != vector.Stored {
			t.Errorf("got %q, wanted %q", stored, vector.Stored)
		}
	}
}
