package registry

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The limits of a record. A registration beyond them fails, and a reader skips such a record.
const (
	recordBytesMax = 64 << 10
	// A writer leaves room for a longer health with its reason, and for the first worker.
	writtenBytesMax = 63 << 10
	keyBytesMax     = 1 << 10
	// The length of a namespace, a service and an id.
	nameBytesMax = 255
	// The number of tags, of attributes and of ports.
	labelsMax  = 256
	checksMax  = 32
	workersMax = 256
	// The number of services that a record lists as called.
	callsMax = 256
	// The number of objects and lists in a record, and of their elements.
	containersMax = 64
	elementsMax   = 1024
)

// The estimated memory of a decoded instance and of each label, without their texts.
const (
	instanceBytes = 256
	labelBytes    = 64
)

// hasTooManyParts counts objects, lists and elements, because decoded JSON can take a hundred times its size.
func hasTooManyParts(data []byte) bool {
	containers := 0
	commas := 0
	isInString := false
	for at := 0; at < len(data); at++ {
		switch letter := data[at]; {
		case letter == '\\':
			// The escaped byte may be a quote.
			at++
		case letter == '"':
			isInString = !isInString
		case isInString:
		case letter == '{' || letter == '[':
			containers++
		case letter == ',':
			commas++
		}
	}
	// A container has one more element than commas.
	return containers > containersMax || containers+commas > elementsMax
}

func atMost(what string, size, limit int) error {
	if size > limit {
		return invalid("instance is too large, shorten it %s=%d limit=%d", what, size, limit)
	}
	return nil
}

// checkSegment fails unless name can be one segment of a key.
func checkSegment(what, name string) error {
	if name == "" || strings.Contains(name, "/") || !utf8.ValidString(name) {
		return invalid("%s must be UTF-8, and must not be empty or contain a slash %s=%q", what, what, name)
	}
	return nil
}

func checkName(what, name string) error {
	if strings.ContainsFunc(name, unicode.IsControl) {
		return invalid("%s must not contain a control character %s=%q", what, what, name)
	}
	return cmp.Or(atMost(what+"_bytes", len(name), nameBytesMax), checkSegment(what, name))
}

// checkNewName refuses a name that would look like another one (C-18). Readers accept such names from other clients.
func checkNewName(what, name string) error {
	if strings.TrimSpace(name) != name || strings.ContainsFunc(name, unicode.IsControl) {
		return invalid("%s name must not begin or end with a space or contain a control character, remove it %s=%q",
			what, what, name)
	}
	return nil
}

// checkDecoded checks the limits that a reader applies.
func checkDecoded(instance *Instance) error {
	return cmp.Or(
		atMost("tags", len(instance.Tags), labelsMax),
		atMost("attrs", len(instance.Attrs), labelsMax),
		atMost("ports", len(instance.Ports), labelsMax),
		atMost("checks", len(instance.Checks), checksMax),
		atMost("bytes", textBytes(instance), recordBytesMax),
	)
}

// checkWritten fails unless readers will decode the record to the same instance.
func checkWritten(instance *Instance) error {
	if !isCallable(instance.Host) || instance.Port == 0 {
		// The address is left out, because a URL can contain a password.
		return invalid("instance address cannot be called, set the host:port that callers use, such as "+
			"10.0.0.7:80 or [fd00::7]:80, not a URL or 0.0.0.0 service=%q", instance.Service)
	}
	for name, port := range instance.Ports {
		if port == 0 {
			return invalid("named port must not be 0 name=%q", name)
		}
	}

	texts := slices.AppendSeq(freeTexts(instance), maps.Keys(instance.Attrs))
	for _, text := range slices.AppendSeq(texts, maps.Keys(instance.Ports)) {
		if !utf8.ValidString(text) {
			return invalid("version, zone, tags, attributes and names of ports must be UTF-8 service=%q", instance.Service)
		}
	}

	return cmp.Or(
		checkName("service", instance.Service),
		checkName("id", instance.ID),
		instance.Health.check(),
		checkDecoded(instance),
		atMost("namespace_bytes", len(instance.Namespace), nameBytesMax),
		atMost("bytes", len(sharedRecord{instance: *instance}.encode()), writtenBytesMax),
	)
}

// checkShared fails unless readers will still accept a record with all its workers.
func checkShared(record sharedRecord) error {
	value := []byte(record.encode())
	if len(record.workers) > workersMax || len(value) > recordBytesMax || hasTooManyParts(value) {
		return invalid("instance has too many workers for its record, use fewer workers or labels "+
			"workers=%d limit=%d bytes=%d", len(record.workers), workersMax, len(value))
	}
	return nil
}

// freeTexts returns the fields that turn any JSON into a text, which can be longer than that JSON.
func freeTexts(instance *Instance) []string {
	texts := []string{instance.Version, instance.Zone, instance.Incarnation, instance.Node}
	texts = append(texts, instance.Tags...)
	return slices.AppendSeq(texts, maps.Values(instance.Attrs))
}

func textBytes(instance *Instance) int {
	size := 0
	for _, text := range freeTexts(instance) {
		size += len(text)
	}
	return size
}

// extraBytes estimates how much more memory an instance takes than its record.
func extraBytes(instance *Instance, record []byte) int {
	labels := len(instance.Tags) + len(instance.Attrs) + len(instance.Ports) + len(instance.Checks)
	return instanceBytes + labels*labelBytes + max(0, textBytes(instance)-len(record))
}
