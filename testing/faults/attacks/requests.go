package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// Approximate maximum size of a generated request. It is a little below the default of --max-request-bytes.
const requestBytesMax = 1_500_000

// Generated requests write only to this range of keys, and leave those of the well-behaved clients alone.
const attackedStart, attackedEnd = "a/", "a0"

// noise is data that the storage engine cannot compress.
var noise = func() []byte {
	data := make([]byte, requestBytesMax)
	rand.NewChaCha8([32]byte{}).Read(data)
	return data
}()

// A shape is a numbered series of values. All messages of a shape have the same options, and differ in their keys and
// ids. Independent options for each operation would make nearly every long transaction invalid.
type shape struct {
	text  string
	value func(number int) protoreflect.Value
}

func constant(value any) shape {
	return series(fmt.Sprint(value), func(int) any { return value })
}

func series(text string, value func(number int) any) shape {
	return shape{text, func(number int) protoreflect.Value { return protoreflect.ValueOf(value(number)) }}
}

func literal(text string) shape {
	return series(text, func(int) any { return []byte(text) })
}

// A shaper derives shapes from the descriptors of the API, so that no option is forgotten.
type shaper struct {
	random *rand.Rand
	state  state
}

// message returns a shape of messages that have at most about this many bytes.
func (s shaper) message(descriptor protoreflect.MessageDescriptor, room int) shape {
	kind, err := protoregistry.GlobalTypes.FindMessageByName(descriptor.FullName())
	if err != nil {
		panic(err)
	}
	var texts []string
	var setters []func(protoreflect.Message, int)
	chosen := s.fields(descriptor, room)
	for i := range descriptor.Fields().Len() {
		field := descriptor.Fields().Get(i)
		if !chosen[field.Name()] {
			continue
		}
		if !field.IsList() {
			one := s.field(field, chosen["range_end"], room)
			texts = append(texts, fmt.Sprint(field.Name(), ":", one.text))
			setters = append(setters, func(m protoreflect.Message, number int) { m.Set(field, one.value(number)) })
			continue
		}
		count := max(1, min(pick(s.random, 1, 8, 40, 40, 128), room/(s.state.keyBytes+100)))
		if field.Enum() != nil {
			count = pick(s.random, 1, room)
		}
		// Halving the room bounds the depth of nested transactions.
		one := s.field(field, false, room/count/2)
		texts = append(texts, fmt.Sprint(field.Name(), ":", count, "*", one.text))
		setters = append(setters, func(m protoreflect.Message, number int) {
			list := m.Mutable(field).List()
			for i := range count {
				list.Append(one.value(number*count + i))
			}
		})
	}
	return series("{"+strings.Join(texts, " ")+"}", func(number int) any {
		message := kind.New()
		for _, set := range setters {
			set(message, number)
		}
		return message
	})
}

// percents are the chances that a field is set, where they differ from the default. They favour requests that succeed.
var percents = map[protoreflect.Name]int{
	"key": 97, "name": 97, "role": 97, "user": 97, "ID": 90, "TTL": 90, "success": 97, "leader": 97, "perm": 97,
	"value": 90, "range_end": 75, "prev_kv": 60, "fragment": 50, "ignore_value": 50, "lease": 60, "password": 75,
	"peerURLs": 90, "sort_order": 50, "sort_target": 50, "start_revision": 50, "keys": 75, "compare": 15,
	"max_mod_revision": 10, "max_create_revision": 10, "min_mod_revision": 10, "min_create_revision": 10,
	// A second voter that never starts would rightly stop the cluster.
	"isLearner": 100,
}

// fields chooses the fields to set.
func (s shaper) fields(descriptor protoreflect.MessageDescriptor, room int) map[protoreflect.Name]bool {
	chosen := map[protoreflect.Name]bool{}
	for i := range descriptor.Fields().Len() {
		field := descriptor.Fields().Get(i)
		percent, listed := percents[field.Name()]
		if !listed {
			percent = 25
		}
		chosen[field.Name()] = room > 0 && field.ContainingOneof() == nil && s.random.IntN(100) < percent
	}
	for i := range descriptor.Oneofs().Len() {
		fields := descriptor.Oneofs().Get(i).Fields()
		name := fields.Get(s.random.IntN(fields.Len())).Name()
		switch descriptor.Name() {
		case "WatchRequest":
			name = pick(s.random, name, "create_request", "create_request", "create_request")
		case "RequestOp":
			name = pick(s.random, name, "request_put")
		}
		chosen[name] = true
	}
	chosen["value"] = chosen["value"] && !chosen["ignore_value"]
	chosen["lease"] = chosen["lease"] && !chosen["ignore_lease"]
	return chosen
}

// field returns a shape for one value of a field. ranged reports whether its message has a range_end.
func (s shaper) field(field protoreflect.FieldDescriptor, ranged bool, room int) shape {
	size := min(room, pick(s.random, 10, 10, 2000, 100_000, requestBytesMax))
	counting := series("1,2,…", func(number int) any { return int64(number + 1) })
	switch name := field.Name(); {
	case field.Message() != nil:
		return s.message(field.Message(), room)
	case field.FullName() == "etcdserverpb.AlarmRequest.action":
		// An activated alarm would rightly stop all writes.
		return constant(field.Enum().Values().ByName("DEACTIVATE").Number())
	case field.Enum() != nil:
		return constant(protoreflect.EnumNumber(s.random.IntN(field.Enum().Values().Len())))
	case field.Kind() == protoreflect.BoolKind:
		return constant(true)
	case field.Kind() == protoreflect.Uint64Kind:
		// No member has this id, so the only voter is never removed.
		return constant(uint64(1))
	case name == "lease":
		return pick(s.random, constant(int64(1)), series("stored", func(number int) any { return int64(number%leases + 1) }))
	case name == "ID" || name == "watch_id":
		return pick(s.random, constant(int64(1)), counting)
	case field.Kind() == protoreflect.Int64Kind && strings.Contains(string(name), "rev"):
		last := int64(s.state.revision())
		return constant(pick(s.random, 1, 2, last/2, last, last, -1, math.MaxInt64))
	case field.Kind() == protoreflect.Int64Kind:
		return constant(pick[int64](s.random, 1, 2, 1000, 1_000_000, -1, math.MaxInt64))
	case name == "peerURLs":
		return series("unused", func(number int) any { return fmt.Sprintf("http://127.0.1.%d:1", number%250+1) })
	case field.Kind() == protoreflect.StringKind:
		return pick(s.random, constant(tenant), series(fmt.Sprintf("new(%dB)", size), func(number int) any {
			return fmt.Sprint(number, strings.Repeat("x", size))
		}))
	case name == "value":
		return series(fmt.Sprintf("%dB", size), func(int) any { return noise[:size] })
	case name == "range_end":
		return literal(attackedEnd)
	}
	stored := series("stored", func(number int) any { return []byte(s.state.key(number % s.state.keys)) })
	fresh := series(fmt.Sprintf("new(%dB)", size), func(number int) any {
		return append(fmt.Append(nil, attackedStart, "new/", number), noise[:size]...)
	})
	if ranged {
		return pick(s.random, literal(attackedStart), literal(attackedStart), literal(attackedStart), stored, fresh)
	}
	// As the name of a lock or an election, "a" makes every stored key a waiter.
	return pick(s.random, stored, stored, stored, fresh, literal("a"))
}
