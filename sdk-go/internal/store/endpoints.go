package store

import (
	"cmp"
	"context"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	portDefault       = "2379"
	lookupInterval    = 30 * time.Second
	lookupIntervalMin = time.Second
	// nameTargetsMax limits the members that one DNS name stands for.
	nameTargetsMax = 64
)

// resolver is the part of [net.Resolver] that finds members.
type resolver interface {
	LookupHost(ctx context.Context, host string) ([]string, error)
	LookupSRV(ctx context.Context, service, proto, name string) (string, []*net.SRV, error)
}

// target is the way to one member.
type target struct {
	// name appears in errors.
	name    string
	isUnix  bool
	address string
	// authority has the host that the member's certificate must cover (C-10).
	authority   string
	isEncrypted bool
}

// endpoint stands for its target, or with a lookup for several members (C-1).
type endpoint struct {
	target
	lookUp func(context.Context, resolver) ([]target, error)
}

func (o *Options) parseEndpoints() ([]endpoint, error) {
	list := strings.Join(o.Endpoints, ",")
	var endpoints []endpoint
	for text := range strings.SplitSeq(list, ",") {
		text = strings.TrimSpace(text)
		switch {
		case text == "":
		case o.Etcd != nil:
			endpoints = append(endpoints, endpoint{target: target{name: text}})
		case strings.Contains(list, "@") && !strings.HasPrefix(text, "unix"):
			// A password may contain a comma, so no part of the list is repeated.
			return nil, Invalid("an endpoint contains credentials, use WithCredentials or FOLKMOOT_USER")
		default:
			parsed, err := parseEndpoint(text, o.TLS != nil)
			if err != nil {
				return nil, err
			}
			endpoints = append(endpoints, parsed)
		}
	}

	if len(endpoints) == 0 {
		return nil, Invalid("no endpoints, use WithEndpoints or set FOLKMOOT_ENDPOINTS")
	}
	return endpoints, nil
}

func parseEndpoint(text string, hasTLS bool) (endpoint, error) {
	if scheme, path, _ := strings.Cut(text, ":"); scheme == "unix" || scheme == "unixs" {
		path = strings.TrimPrefix(path, "//")
		if path == "" {
			return endpoint{}, Invalid("invalid endpoint, expected a path as in unix:///run/a.sock endpoint=%q", text)
		}
		isEncrypted := hasTLS || scheme == "unixs"
		socket := target{name: text, isUnix: true, address: path, authority: "localhost", isEncrypted: isEncrypted}
		return endpoint{target: socket}, nil
	}

	scheme, rest, hasScheme := strings.Cut(text, "://")
	if !hasScheme {
		scheme = ""
		rest = text
	}
	defaultPorts := map[string]string{"http": "80", "https": "443"}
	host, port, ok := splitAddress(strings.Trim(rest, "/"), cmp.Or(defaultPorts[scheme], portDefault))
	if !ok {
		// The text may be a login in the wrong place (C-11).
		return endpoint{}, Invalid("invalid endpoint, expected host and port as in 127.0.0.1:2379")
	}
	if scheme == "http" && hasTLS {
		return endpoint{}, Invalid("TLS is configured, but the endpoint does not use it, write https://%s", rest)
	}

	parsed := endpoint{target: target{name: text}}
	switch scheme {
	case "", "http", "https":
		parsed.target = tcpTarget(host, port, hasTLS || scheme == "https")
	case "dns":
		parsed.lookUp = func(ctx context.Context, dns resolver) ([]target, error) {
			return lookUpHost(ctx, dns, host, port, hasTLS)
		}
	case "dns+srv":
		if strings.Contains(rest, ":") {
			return endpoint{}, Invalid("invalid endpoint, expected only a domain as in dns+srv://example.org endpoint=%q", text)
		}
		parsed.lookUp = func(ctx context.Context, dns resolver) ([]target, error) { return lookUpSRV(ctx, dns, host, hasTLS) }
	default:
		return endpoint{}, Invalid("unknown scheme, expected http://, https://, unix://, dns:/// or dns+srv:// endpoint=%q", text)
	}
	return parsed, nil
}

func splitAddress(address, defaultPort string) (host, port string, ok bool) {
	parsed, err := url.Parse("http://" + address)
	if err != nil || parsed.Hostname() == "" || strings.ContainsAny(address, "/?#") || strings.HasSuffix(address, ":") {
		return "", "", false
	}
	port = cmp.Or(parsed.Port(), defaultPort)
	_, err = strconv.ParseUint(port, 10, 16)
	return parsed.Hostname(), port, err == nil
}

func tcpTarget(host, port string, isEncrypted bool) target {
	address := net.JoinHostPort(host, port)
	scheme := "http://"
	if isEncrypted {
		scheme = "https://"
	}
	return target{name: scheme + address, address: address, authority: address, isEncrypted: isEncrypted}
}

func lookUpHost(ctx context.Context, dns resolver, host, port string, hasTLS bool) ([]target, error) {
	addresses, err := dns.LookupHost(ctx, host)
	var targets []target
	for _, address := range addresses {
		found := tcpTarget(address, port, hasTLS)
		found.authority = net.JoinHostPort(host, port)
		targets = append(targets, found)
	}
	return targets, err
}

// lookUpSRV takes a domain, or the full name of its records.
func lookUpSRV(ctx context.Context, dns resolver, name string, hasTLS bool) ([]target, error) {
	_, domain, isFullName := strings.Cut(name, "._tcp.")
	if !isFullName {
		domain = name
		name = "_etcd-client._tcp." + domain
		if hasTLS {
			name = "_etcd-client-ssl._tcp." + domain
		}
	}

	_, records, err := dns.LookupSRV(ctx, "", "", name)
	records = slices.DeleteFunc(records, func(record *net.SRV) bool { return record.Target == "." })
	var targets []target
	for _, record := range records {
		// The records are sorted by priority, and only the most preferred count.
		if record.Priority != records[0].Priority {
			break
		}
		found := tcpTarget(strings.TrimSuffix(record.Target, "."), strconv.Itoa(int(record.Port)), hasTLS)
		// A forged record must not choose the name for the check of the certificate.
		found.authority = strings.TrimSuffix(domain, ".")
		targets = append(targets, found)
	}
	return targets, err
}

// findMembers fills the pool, and keeps the members of DNS names current.
func (s *Store) findMembers(endpoints []endpoint) {
	s.pool.lookupDue = make(chan struct{}, 1)
	targets := make([][]target, len(endpoints))
	hasNames := false
	for i, configured := range endpoints {
		s.pool.names = append(s.pool.names, configured.name)
		if configured.lookUp == nil {
			targets[i] = []target{configured.target}
		} else {
			hasNames = true
		}
	}

	s.pool.replace(slices.Concat(targets...), nil)
	if hasNames {
		s.Go(func(ctx context.Context) { s.followNames(ctx, endpoints, targets) })
	}
}

func (s *Store) followNames(ctx context.Context, endpoints []endpoint, targets [][]target) {
	isLogged := false
	for ctx.Err() == nil {
		var failure error
		for i, configured := range endpoints {
			if configured.lookUp == nil {
				continue
			}
			limited, cancel := context.WithTimeout(ctx, s.RequestTimeout())
			found, err := configured.lookUp(limited, s.options.resolver)
			cancel()

			// The last known members stay during an outage of DNS.
			if len(found) > 0 {
				targets[i] = found[:min(len(found), nameTargetsMax)]
			}
			failure = cmp.Or(failure, err)
		}

		s.pool.replace(slices.Concat(targets...), failure)
		if failure != nil && !isLogged && ctx.Err() == nil {
			s.Logger().Warn("cannot look up the members, will retry", "error", failure)
		}
		isLogged = failure != nil

		_ = Sleep(ctx, lookupIntervalMin)
		select {
		case <-ctx.Done():
		case <-s.pool.lookupDue:
		case <-time.After(lookupInterval - lookupIntervalMin):
		}
	}
}
