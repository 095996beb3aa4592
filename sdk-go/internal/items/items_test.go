package items

import (
	"encoding/json"
	"errors"
	"net/url"
	"reflect"
	"regexp"
	"runtime/metrics"
	"strconv"
	"strings"
	"testing"
	"unicode"

	"github.com/folkmoot/folkmoot/sdk-go/internal/vectors"
)

const vectorFile = "../../testdata/items.json"

var repetition = regexp.MustCompile(`«(\d+)×([^»]*)»`)

type vector struct {
	Layers   []map[string]string
	Profiles []string
	Rejected bool
	// Tree is left out if it is large, and Alternative if it equals Tree.
	Tree, Alternative map[string]any
}

// repeat expands each «COUNT×TEXT», in which § is the number of the copy.
func repeat(template string) string {
	return repetition.ReplaceAllStringFunc(template, func(found string) string {
		match := repetition.FindStringSubmatch(found)
		count, _ := strconv.Atoi(match[1])
		var text strings.Builder
		for number := range count {
			text.WriteString(strings.ReplaceAll(match[2], "§", strconv.Itoa(number)))
		}
		return text.String()
	})
}

var percentEscape = regexp.MustCompile(`%[[:xdigit:]]{2}`)

// percentDecode stands for the cipher.
func percentDecode(ciphertext string) (Scalar, error) {
	prefix, encoded, _ := strings.Cut(strings.TrimRightFunc(ciphertext, unicode.IsSpace), ":")
	text := percentEscape.ReplaceAllStringFunc(encoded, func(escape string) string {
		decoded, _ := url.PathUnescape(escape)
		return decoded
	})
	return Scalar{Text: text, IsLiteral: strings.HasSuffix(prefix, "literal")}, nil
}

func (v vector) read() (tree, alternative map[string]any, err error) {
	if err := CheckProfiles(v.Profiles); err != nil {
		return nil, nil, err
	}

	var layers []Layer
	for index, texts := range v.Layers {
		layer := Layer{Namespace: strconv.Itoa(index), Items: make(map[string][]byte)}
		for path, text := range texts {
			path = repeat(path)
			if layer.Items[path], err = Decrypt(path, []byte(repeat(text)), percentDecode); err != nil {
				return nil, nil, err
			}
		}
		layers = append(layers, layer)
	}
	return Trees(layers, v.Profiles)
}

func show(values ...any) []byte {
	text, _ := json.Marshal(values)
	return text
}

func TestCF3CF11TreesEqualThoseOfRustAndNoErrorHasAValue(t *testing.T) {
	for _, want := range vectors.Load[vector](t, vectorFile) {
		if want.Alternative == nil {
			want.Alternative = want.Tree
		}

		switch tree, alternative, err := want.read(); {
		case err != nil && strings.Contains(err.Error(), "hunter2"):
			t.Errorf("leaked %q: %v", want.Layers, err)
		case (err != nil) != want.Rejected && want.hasExoticYAML():
			// Only one side may accept it. If both do, their trees must still be equal.
		case err != nil && !want.Rejected:
			t.Errorf("rejected %q: %v", want.Layers, err)
		case err == nil && want.Rejected:
			t.Errorf("accepted %q", want.Layers)
		case want.Tree != nil && !(reflect.DeepEqual(tree, want.Tree) && reflect.DeepEqual(alternative, want.Alternative)):
			t.Errorf("misread %q: got %s, want %s", want.Layers, show(tree, alternative), show(want.Tree, want.Alternative))
		}
	}
}

func TestAnErrorNamesTheNamespaceTheItemAndTheLine(t *testing.T) {
	for _, c := range []struct{ path, text, want string }{
		{"a.json", "[1,\n x]", `line=2 column=2 path="a.json"`},
		{"a.toml", "a = 1\nb = x\n", `line=2 column=5 path="a.toml"`},
		{"a.yaml", "a: 1\r\na: 2\r\nb: 3", `line=2 column=1 path="a.yaml"`},
		{"a.properties", "a=1\na=2", `earlier=1 line=2 path="a.properties"`},
		{"a.env", "a=1\nb", `line=2 column=1 path="a.env"`},
		{"a", "\xff", "not UTF-8"},
		{"b/c", "1", `path="b/c" other="b"`},
	} {
		_, _, err := vector{Layers: []map[string]string{{}, {"b": "1", c.path: c.text}}}.read()
		var invalid *Error
		if !errors.As(err, &invalid) || invalid.Namespace != "1" || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %s in namespace 1", err, c.want)
		}
	}
}

func allocatedBytes() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

// readWithinBounds counts all allocations, also those that are freed again. So it also finds repeated copying.
func readWithinBounds(t *testing.T, path string, item []byte) {
	const allocatedMax = 32 * TreeBytesMax

	before := allocatedBytes()
	item, err := Decrypt(path, item, percentDecode)
	if err != nil {
		return
	}
	tree, alternative, _ := Trees([]Layer{{Items: map[string][]byte{path: item}}}, nil)
	if allocated := allocatedBytes() - before; allocated > allocatedMax {
		t.Errorf("allocated %d MiB", allocated>>20)
	}

	if _, err := json.Marshal([]any{tree, alternative}); err != nil {
		t.Errorf("tree is not valid JSON: %v", err)
	}
}

func TestHostileItemsTakeBoundedMemory(t *testing.T) {
	for _, c := range []struct{ name, text string }{
		{"deep.json", "«49000×[»"},
		{"deep.toml", "a=«49000×[»"},
		{"deep.yaml", "«300000×- »"},
		{"keys.toml", "«60000×k§=1\n»"},
		{"aliases.yaml", "- &a [x]\n«30×- &b [*a, *a, *a]\n- &a [*b, *b, *b]\n»"},
		{"merges.yaml", "«60×{<<: »{«2000×k§,»}«60×}»"},
		{"anchors.yaml", "«200000×&a »"},
		{"nodes.yaml", "{«350000×a,»}"},
		{"most-nodes.yaml", "[«99998×a,»]"},
		{"tokens.yaml", "[«700000×,»]"},
		{"tags.yaml", "%TAG ! «100000×a»\n---\n[«5000×!a ,»]"},
		{"secrets.yaml", "[«20000×folkmoot-age:a,»]"},
		{"blanks.yaml", "«60×- »a«600000× »\n"},
		{"documents.yaml", "«170000×---\n»"},
		{"number.yaml", "spring: 0_«300000×7»"},
		{"segments.yaml", "spring:\n ? «100000×.»\n : [«10×a,»]"},
		{"list.properties", "spring[]=«700000×,»"},
		{"continued.properties", "a=«200000×b\\\n»"},
		{"lines.env", "«60000×k§=\n»"},
	} {
		t.Run(c.name, func(t *testing.T) { readWithinBounds(t, c.name, []byte(repeat(c.text))) })
	}
}

// The fuzzer itself fails an input that panics or hangs.
func FuzzAnyItemIsReadWithinBounds(f *testing.F) {
	for _, vector := range vectors.Load[vector](f, vectorFile) {
		for path, text := range vector.Layers[0] {
			f.Add(path, []byte(text))
		}
	}
	f.Fuzz(readWithinBounds)
}
