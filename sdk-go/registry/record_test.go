package registry

import (
	"encoding/json"
	"maps"
	"strings"
	"testing"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

const fullRecord = `{"Addr":"h:1","Metadata":{"ports":{"p":2},"weight":7,"health":"DOWN","version":"1","zone":"z",
	"attrs":{"k":"v"},"tags":["t"],"incarnation":"i","ttl":5,"node":"n","reason":"r","since_ms":9,
	"checks":[{"id":"c","name":"c","status":"UP"}]}}`

func readIn(namespace, key, value string) *Instance {
	l, _ := layoutOf(namespace)
	return l.read(&mvccpb.KeyValue{Key: []byte(l.prefix + key), Value: []byte(value), Lease: 0x77})
}

func TestR7_OnlyWhitespaceMayFollowARecord(t *testing.T) {
	for rest, isValid := range map[string]bool{"": true, " \t\r\n": true, "}": false, " {}": false, "\f": false} {
		expect(t, decodeRecord([]byte(fullRecord+rest)) != nil, isValid)
	}
	expect(t, decodeRecord([]byte(fullRecord[:len(fullRecord)-1])) == nil, true)
}

func TestR7_ADamagedFieldChangesNoOtherField(t *testing.T) {
	intact := as[object](as[object](parseJSON([]byte(fullRecord)))["Metadata"])
	expect(t, len(intact), 13)
	for field := range intact {
		for _, damage := range []any{nil, true, -1, 1e30, "x", []any{nil}, object{"x": object{}}} {
			damaged := maps.Clone(intact)
			damaged[field] = damage
			instance := readIn("n", "s/i", jsonText(object{"Addr": "h:1", "Metadata": damaged}))

			decoded := as[object](parseJSON([]byte(jsonText(instance))))
			for other, want := range intact {
				if other != field {
					expect(t, decoded[other], want)
				}
			}
		}
	}
}

func TestR7_WeightsAndHealthsOfOtherClientsAreRead(t *testing.T) {
	for weight, want := range map[string]uint32{`"7"`: 7, `0.1`: 1, `-1`: 0, `null`: 0, `"NaN"`: 0, `1e30`: 1<<32 - 1} {
		expect(t, readIn("n", "s/i", `{"Addr":"h:1","Metadata":{"weight":`+weight+`}}`).Weight, want)
	}
	for metadata, want := range map[string]Health{`7`: Up, `{"Health":"draining"}`: Draining, `"{\"health\":1}"`: Down} {
		expect(t, readIn("n", "s/i", `{"Addr":"h:1","Metadata":`+metadata+`}`).Health, want)
	}
}

func TestR8_OnlyAnAddressThatCanBeCalledIsAccepted(t *testing.T) {
	for want, addresses := range map[bool]string{
		true: "10.0.0.7:80 [fd00::7]:80 a_b.Example.:1 123456789012:1",
		false: "h :80 h:0 h:+1 h:65536 0.0.0.0:80 [::]:80 ::1:80 [h]:1 [fe80::1]:1 [fd00::1%e]:1 [::ffff:0.0.0.0]:1 " +
			"224.0.0.1:1 255.255.255.255:1 10.1:1 0X0:1 -h:1 a..b:1 a;b:1 http://h:1 u@h:1",
	} {
		for address := range strings.FieldsSeq(addresses) {
			if host, port := splitAddress(address); (isCallable(host) && port != 0) != want {
				t.Errorf("%s: accepted should be %v", address, want)
			}
		}
	}
}

func TestARecordBeyondTheLimitsIsSkipped(t *testing.T) {
	for _, tags := range []string{
		strings.Repeat("1,", labelsMax) + "1",
		strings.Repeat("[", containersMax) + strings.Repeat("]", containersMax),
		jsonText(strings.Repeat("x", recordBytesMax)),
	} {
		expect(t, readIn("n", "s/i", `{"Addr":"h:1","Metadata":{"tags":[`+tags+`]}}`), nil)
	}
}

const kratosRecord = `{"name":"s","metadata":{"weight":"3"},"endpoints":["grpc://h:1?isSecure=true","http://h:2/x"]}`

func TestR14_RecordsOfFrameworksKeepTheirMeaning(t *testing.T) {
	instance := readIn("kratos-grpc:", "s/i", kratosRecord)
	expect(t, instance.Ports, map[string]uint16{"grpcs": 1, "http": 2})
	expect(t, instance.Attrs["secure"], "true")
	expect(t, instance.Weight, 3)
	expect(t, readIn("kratos-grpc:", "other/i", kratosRecord), nil)

	expect(t, readIn("go-zero:", "s/119", "h:1").Addr(), "h:1")
	expect(t, readIn("go-zero:", "election/77", "h:1"), nil)
}

func FuzzJSONReadsAsInTheStandardLibrary(f *testing.F) {
	for _, seed := range []string{fullRecord, kratosRecord, ` {"a":1,"a":[ -0.10e+2 ,null,{},[],"\u00e9\ud83d\ude00\\"]} `, `01`, `"`} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, value string) {
		var want any
		if utf8.ValidString(value) && json.Valid([]byte(value)) && !hasTooManyParts([]byte(value)) {
			decoder := json.NewDecoder(strings.NewReader(value))
			decoder.UseNumber()
			expect(t, decoder.Decode(&want), nil)
		}
		// The libraries replace half a surrogate pair in different ways.
		if len(value) <= recordBytesMax && !strings.ContainsRune(jsonText(want), utf8.RuneError) {
			expect(t, parseJSON([]byte(value)), want)
		}
	})
}

func FuzzADecodedRecordIsCallableAndHasAShortReason(f *testing.F) {
	f.Add(fullRecord)
	f.Add(kratosRecord)
	f.Add(`{"Addr":"[::1]:1","Metadata":{"health":0,"reason":"a\n\u202e` + strings.Repeat("é", 99) + `"}}`)
	f.Fuzz(func(t *testing.T, value string) {
		for _, namespace := range []string{"n", "go-zero:", "kratos-http:"} {
			if instance := readIn(namespace, "s/1", value); instance != nil {
				expect(t, isCallable(instance.Host), true)
				expect(t, instance.Reason == "", instance.Health == Up)
				expect(t, len(instance.Reason) <= 120 && utf8.ValidString(instance.Reason), true)
				expect(t, strings.ContainsAny(instance.Reason, "\n\x1b\u202e"), false)
			}
		}
	})
}
