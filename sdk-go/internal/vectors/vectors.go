// Package vectors loads the test cases that the Rust SDK generates. See testdata/README.md.
package vectors

import (
	"bytes"
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
)

// Load returns the cases in a file, or in the file of that name in the folder that GO_VECTORS names.
func Load[Case any](t testing.TB, path string) []Case {
	t.Helper()
	folder, name := filepath.Split(path)
	data, err := os.ReadFile(filepath.Join(cmp.Or(os.Getenv("GO_VECTORS"), folder), name))
	if err != nil {
		t.Fatal(err)
	}

	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	decoder.DisallowUnknownFields()
	var cases []Case
	if err := decoder.Decode(&cases); err != nil || len(cases) == 0 {
		t.Fatalf("%s has no valid cases: %v", name, err)
	}
	return cases
}
