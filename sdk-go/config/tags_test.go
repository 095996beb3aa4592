package config

//lint:file-ignore SA5008 The models have the tag options of other libraries.

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"reflect"
	"testing"
	"time"
)

func TestCF12_TheTagsOfOtherLibrariesAreHonoured(t *testing.T) {
	type backend struct {
		Timeout int `json:",default=3000"`
	}
	type service struct {
		Main     backend
		Absent   backend       `json:",optional"`
		Others   []backend     `json:",optional"`
		Place    Common        `mapstructure:",squash"`
		PoolSize int           `json:"poolSize" yaml:"pool_size"`
		Password string        `json:"-" koanf:"pw" required:"true"`
		Skipped  string        `yaml:"-"`
		Wait     time.Duration `default:"5s"`
		Mode     os.FileMode   `default:"0o400"`
		Version  string        `envDefault:"1.10"`
		Preset   int           `default:"1"`
		Address  *url.URL
	}
	must(t, checkModel(reflect.TypeFor[service](), false))

	value, unused, err := convertYAML(t, service{Preset: 2},
		"{others: [{}, {timeout: 0}], zone: eu, pool_size: 5, pw: p, skipped: x, address: 'http://a'}")
	must(t, err)
	equal(t, unused, []string{"skipped"})
	equal(t, *value, service{
		Main: backend{3000}, Others: []backend{{3000}, {0}}, Place: Common{"eu"}, PoolSize: 5, Password: "p",
		Wait: 5 * time.Second, Mode: 0o400, Version: "1.10", Preset: 2, Address: &url.URL{Scheme: "http", Host: "a"},
	})

	_, _, err = convertYAML(t, service{}, "{}")
	contains(t, fmt.Sprint(err), `required value is missing path="pw"`)
}

type onlyYAML int

func (*onlyYAML) UnmarshalYAML(func(any) error) error { return nil }

type validated struct {
	Port int `validate:"min=1"`
}

func (validated) Validate() error { return nil }

func TestCF12_ATagOrTypeWithoutEffectIsRefused(t *testing.T) {
	for tag, reason := range map[reflect.StructTag]string{
		`json:",range=[0:9]"`:           "range",
		`json:",options=1|2"`:           "options",
		`json:",optional=!other"`:       "optional",
		`json:",env=PORT"`:              "env",
		`json:"port" yaml:"-"`:          "yaml:-",
		`default:"-"`:                   "default:-",
		`env:"PORT"`:                    "env",
		`mapstructure:",remain"`:        "remain",
		`yaml:",inline"`:                "inline",
		`validate:"min=1"`:              "WithValidator",
		`default:"many"`:                "expected an integer",
		`default:"0644"`:                "0o400",
		`json:"-" default:"1"`:          "skipped",
		`json:",default=1" default:"2"`: "different defaults",
	} {
		inner := reflect.StructOf([]reflect.StructField{{Name: "Port", Type: reflect.TypeFor[int](), Tag: tag}})
		message := fmt.Sprint(checkModel(reflect.SliceOf(inner), false))
		contains(t, message, reason)
		contains(t, message, `"Port"`)
	}

	for reason, value := range map[string]any{
		"UnmarshalYAML": map[onlyYAML]int{},
		"a slice": struct {
			Key []byte `default:"abcd"`
		}{},
		"same name": struct {
			A int `json:"b"`
			B int `yaml:"b"`
		}{},
		"netip.Prefix":    []*net.IPNet{},
		"method Validate": validated{},
	} {
		contains(t, fmt.Sprint(checkModel(reflect.TypeOf(value), false)), reason)
	}
	must(t, checkModel(reflect.TypeFor[validated](), true))
}

func TestCF11_ANumberFieldRejectsWhatOctalAndDecimalReadDifferently(t *testing.T) {
	for number := range uint64(0o1000) {
		text := fmt.Sprintf("0%o", number)
		value, _, err := convertYAML(t, model{}, fmt.Sprintf("{label: %s, large: %O}", text, number))
		must(t, err)
		equal(t, *value, model{Text: text, Large: number})

		_, _, err = convertYAML(t, model{}, "large: "+text)
		if text == fmt.Sprintf("0%d", number) {
			must(t, err)
		} else {
			contains(t, fmt.Sprint(err), `0o400 or 400 path="large"`)
		}
	}
}

func TestCF11_OneReadingDoesNotHideTheErrorOfTheOther(t *testing.T) {
	_, _, err := convertYAML(t, struct{ Address netip.Addr }{}, "address: 10.1")
	contains(t, fmt.Sprint(err), "too short")
}
