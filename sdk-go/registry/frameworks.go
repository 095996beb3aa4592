package registry

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// decodeGoZero returns nil unless kv is a record of go-zero, which stores host:port with a lease.
// The id is that lease in decimal, or a configured number.
func decodeGoZero(id string, kv *mvccpb.KeyValue) *Instance {
	// A candidate of an election can have the same value. Its id is the lease in hexadecimal, which may lack letters.
	isCandidate := id == strconv.FormatUint(uint64(kv.Lease), 16) && id != strconv.FormatInt(kv.Lease, 10)
	if kv.Lease == 0 || isCandidate {
		return nil
	}

	instance := newInstance(string(kv.Value))
	instance.Attrs["protocol"] = "grpc"
	return instance
}

// decodeKratos returns nil unless value is a record of Kratos for this service, with an endpoint for the protocol.
func decodeKratos(service, protocol string, value []byte) *Instance {
	record := as[object](parseJSON(value))
	addresses := kratosAddresses(as[[]any](record["endpoints"]))
	address, isPlain := addresses[protocol]
	if !isPlain {
		address = addresses[protocol+"s"]
	}
	if as[string](record["name"]) != service || address == "" {
		return nil
	}

	instance := newInstance(address)
	instance.Version = text(record["version"])
	for scheme, address := range addresses {
		if host, port := splitAddress(address); host == instance.Host && port != 0 {
			instance.Ports[scheme] = port
		}
	}

	for name, value := range as[object](record["metadata"]) {
		instance.Attrs[name] = text(value)
	}
	// The callers within Kratos also ignore a weight that is no integer.
	if weight, err := strconv.ParseInt(instance.Attrs["weight"], 10, 64); err == nil {
		instance.Weight = uint32(min(max(weight, 0), math.MaxUint32))
	}
	instance.Attrs["protocol"] = protocol
	instance.Attrs["secure"] = strconv.FormatBool(!isPlain)
	return instance
}

// kratosAddresses returns the host:port of the first URL of each scheme. A scheme with TLS ends with s.
func kratosAddresses(urls []any) map[string]string {
	addresses := map[string]string{}
	for _, url := range slices.Backward(urls) {
		scheme, rest, isURL := strings.Cut(as[string](url), "://")
		if !isURL {
			continue
		}

		// Early versions of Kratos mark TLS in the query.
		location, query, _ := strings.Cut(rest, "?")
		if slices.Contains(strings.Split(query, "&"), "isSecure=true") && !strings.HasSuffix(scheme, "s") {
			scheme += "s"
		}
		addresses[scheme], _, _ = strings.Cut(location, "/")
	}
	return addresses
}
