package config

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"runtime"
	"testing"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/items"
)

type Common struct{ Zone string }

type model struct {
	*Common
	Text    string `json:"label"`
	Small   int8
	Large   uint64
	Quoted  int `json:",string"`
	Ratio   float64
	Timeout time.Duration
	Address netip.Addr
	Level   slog.Level
	Bytes   []byte
	Pair    [2]int
	Tags    []string
	Shops   map[int]*shop
	Free    any
	Skipped string `json:"-"`
}

func convertYAML[T any](t *testing.T, defaults T, text string) (*T, []string, error) {
	tree, alternative, err := items.Trees([]items.Layer{{Items: map[string][]byte{"_.yaml": []byte(text)}}}, nil)
	must(t, err)
	return convert(defaults, tree, alternative)
}

func TestCF11_CF12_FieldsSelectTheirReadingAndDefaultsStayUntouched(t *testing.T) {
	newDefaults := func() model {
		return model{Common: &Common{"us"}, Ratio: 0.5, Tags: []string{"a", "b"}, Shops: map[int]*shop{1: {1, "p"}}}
	}
	defaults := newDefaults()
	value, unused, err := convertYAML(t, defaults, `{zone: eu, label: 1.10, small: 019, large: 18446744073709551615,
  quoted: "7", ratio: null, timeout: 1m30s, address: 10.0.0.1, level: warn, bytes: aGk=, pair: [1, 2], tags: [true],
  shops: {"1": {size: 2, sise: 3}}, free: [1], skipped: x}`)
	must(t, err)

	equal(t, *value, model{
		Common: &Common{"eu"}, Text: "1.10", Small: 19, Large: 1<<64 - 1, Quoted: 7, Ratio: 0.5,
		Timeout: 90 * time.Second, Address: netip.MustParseAddr("10.0.0.1"), Level: slog.LevelWarn, Bytes: []byte("hi"),
		Pair: [2]int{1, 2}, Tags: []string{"true"}, Shops: map[int]*shop{1: {2, "p"}}, Free: []any{json.Number("1")},
	})
	equal(t, unused, []string{"shops/1/sise", "skipped"})
	equal(t, defaults, newDefaults())
}

func TestCF11_AnotherSpellingOfANumberChangesAText(t *testing.T) {
	w := newWorld(t)
	w.run("config set shop password.yaml 1.1")
	reader := w.watch("a")
	w.run("config set shop password.yaml 1.10 --wait")
	equal(t, reader.Current().Password, "1.10")
}

func TestCF4_C11_AMisfitNamesItsPathButNotItsValue(t *testing.T) {
	for text, path := range map[string]string{
		"small: 128":              "small",
		"small: 1.5":              "small",
		"large: -1":               "large",
		"ratio: canary":           "ratio",
		"timeout: 30":             "timeout",
		"address: canary":         "address",
		"level: canary":           "level",
		"bytes: canary":           "bytes",
		"label: [canary]":         "label",
		"tags: canary":            "tags",
		"pair: [1, 2, 3]":         "pair",
		"pair: [1, null]":         "pair/1",
		"shops: {x: {}}":          "shops/x",
		"shops: {'1': canary}":    "shops/1",
		"{ZONE: canary, zone: b}": "zone",
	} {
		_, _, err := convertYAML(t, model{}, text)
		contains(t, reasonForStore(err, true), fmt.Sprintf("path=%q", path))
		lacks(t, reasonForStore(err, true), "canary")
	}
}

func TestCF4_ARequiredValueIsMissingAlsoWithoutItsSection(t *testing.T) {
	type database struct {
		Host string `json:"host" config:"required"`
	}
	type service struct {
		Main    database
		Replica *database
	}

	_, _, err := convertYAML(t, service{}, "{}")
	contains(t, fmt.Sprint(err), `required value is missing path="Main/host"`)
	_, _, err = convertYAML(t, service{}, "main: {host: db}")
	must(t, err)
}

func TestCF12_NestedDefaultsAreMerged(t *testing.T) {
	type object = map[string]any
	newDefaults := func() object {
		return object{"db": object{"pool": object{"a": 1, "b": 2}}, "typed": map[string]int{"a": 1}, "shop": &shop{1, "p"}}
	}
	defaults := newDefaults()
	value, _, err := convertYAML(t, defaults, "{db: {pool: {a: x}}, typed: {b: 2}, shop: {size: 2}}")
	must(t, err)
	equal(t, *value, object{
		"db": object{"pool": object{"a": "x", "b": 2}}, "typed": map[string]int{"a": 1, "b": 2}, "shop": &shop{2, "p"},
	})
	equal(t, defaults, newDefaults())
}

func TestAMisspeltTagIsRefusedAtAnyDepth(t *testing.T) {
	type tree struct {
		Next  *tree
		Lists map[string][]struct {
			Host string `config:"requird"`
		}
	}
	_, err := newLoader[tree](new(settings))
	contains(t, fmt.Sprint(err), `field="Host" tag="requird"`)
}

type selfParsed struct {
	Parsed int `config:"required"`
}

func (*selfParsed) UnmarshalJSON([]byte) error { return nil }

func TestAFieldThatCannotWorkAsDeclaredIsRefused(t *testing.T) {
	type first struct{ Port int }
	type second struct {
		Port int `config:"required"`
	}
	type outer struct {
		Section struct {
			Deep int `config:"required"`
		}
	}
	for name, value := range map[string]any{
		"shop":   struct{ *shop }{},
		"Parsed": struct{ List []selfParsed }{},
		"Port": struct {
			first
			second
		}{},
		"Deep": struct {
			outer
			Section int
		}{},
		"Common": struct {
			Common `config:"required"`
		}{},
		"hidden": struct {
			hidden int `config:"required"`
		}{},
		"Skipped": struct {
			Skipped int `json:"-" config:"required"`
		}{},
	} {
		contains(t, fmt.Sprint(checkModel(reflect.TypeOf(value), false)), fmt.Sprintf("field=%q", name))
	}
}

func TestEachSpellingOfAnInstantInTOMLFitsATime(t *testing.T) {
	for _, text := range []string{"2020-01-01T10:00:00Z", "2020-01-01 11:00:00+01:00", "2020-01-01t10:00:00z"} {
		tree, alternative, err := items.Trees([]items.Layer{{Items: map[string][]byte{"_.toml": []byte("at=" + text)}}}, nil)
		must(t, err)
		value, _, err := convert(struct{ At time.Time }{}, tree, alternative)
		must(t, err)
		equal(t, value.At.UTC().Format(time.DateTime), "2020-01-01 10:00:00")
	}
}

func TestGoexitInACallbackIsAnError(t *testing.T) {
	err := withoutPanic(func() error {
		runtime.Goexit()
		return nil
	})
	contains(t, fmt.Sprint(err), "runtime.Goexit")
}
