package store

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
)

func TestC11_C12_InvalidVariablesAreRefusedWithoutRepeatingASecret(t *testing.T) {
	settings := []string{
		"ENDPOINTS=", "ENDPOINTS=root:hunter2", "ENDPOINTS=root:hunter2,x@a:1", "ENDPOINTS=a:1?password=hunter2",
		"ENDPOINTS=ftp://a:1", "ENDPOINTS=a:65536", "ENDPOINTS=unix://", "ENDPOINTS=dns+srv://a:1",
		"USER=root", "PASSWORD=hunter2", "KEY=hunter2", "CACERT=hunter2", "CACERT=-----BEGIN hunter2",
		"CACERT=base64:hunter2",
		"INSECURE_TRANSPORT=false", "INSECURE_TRANSPORT=no", "BIND_LEASES=some", "MAX_VIEW_BYTES=1",
		"KEEP_EXPIRED_SECONDS=301", "PASSWORD_COMMAND=hunter2", "PASSIVE=yes",
		"DRAIN_SECONDS=-1", "DRAIN_SECONDS=5s", "DRAIN_SECONDS=5000", "DRAIN_SECONDS=NaN", "DRAIN_SECONDS=1e1",
	}
	for _, setting := range settings {
		t.Run(setting, func(t *testing.T) {
			t.Setenv("FOLKMOOT_ENDPOINTS", "http://127.0.0.1:1")
			name, value, _ := strings.Cut(setting, "=")
			t.Setenv("FOLKMOOT_"+name, value)
			err := fails(t, errorOf(New(Options{resolver: &fakeDNS{}})), InvalidArgument)
			equal(t, strings.Contains(err.Error(), "hunter2"), false)
		})
	}
}

func TestAPipeIsRefusedAsAPasswordOrCertificate(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "pipe")
	equal(t, exec.Command("mkfifo", pipe).Run(), nil)

	var options Options
	options.SetPasswordFile("root", pipe)
	options.SetTLSFiles(pipe, pipe, pipe)
	mentions(t, errorOf(options.Password(t.Context())), "pass a regular file")
	mentions(t, errorOf(options.TLS()), "pass a regular file")
}

func TestTheCAThatServiceAddPrintsIsTrusted(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})

	var options Options
	options.SetTLSFiles("base64:"+base64.StdEncoding.EncodeToString(text), "", "")
	config, err := options.TLS()
	equal(t, err, nil)
	equal(t, errorOf(server.Certificate().Verify(x509.VerifyOptions{Roots: config.RootCAs})), nil)
}

func TestAMissingLoginNamesTheRemedy(t *testing.T) {
	const wasSent = true
	mentions(t, classify(rpctypes.ErrGRPCUserEmpty, wasSent, "").err, "set FOLKMOOT_USER")
}

func TestS1_ATTLOutOfRangeIsRejected(t *testing.T) {
	for _, ttl := range []time.Duration{-1, ttlMin - 1, ttlMax + 1} {
		fails(t, SessionOptions{TTL: ttl}.Check(), InvalidArgument)
	}
	equal(t, SessionOptions{TTL: time.Second, AllowShortTTL: true}.Check(), nil)
}

// fakeDNS has one address for each host, and fails while that is nil.
type fakeDNS struct{ address atomic.Pointer[string] }

func (d *fakeDNS) LookupHost(context.Context, string) ([]string, error) {
	if address := d.address.Load(); address != nil {
		return []string{*address}, nil
	}
	return nil, errors.New("no such host")
}

func (*fakeDNS) LookupSRV(context.Context, string, string, string) (string, []*net.SRV, error) {
	return "", []*net.SRV{{Target: "forged.test.", Port: 1}, {Target: "spare.example.org.", Port: 1, Priority: 1}}, nil
}

func TestC1_MembersFollowDNSAndOutlastItsOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dns := &fakeDNS{}
		s := must(New(Options{Endpoints: []string{"dns:///store:1"}, resolver: dns, Logger: slog.New(slog.DiscardHandler)}))
		defer s.Close()
		mentions(t, fails(t, s.Verify(t.Context()), Unavailable), "no such host")

		for _, address := range []*string{new("127.0.0.1"), new("127.0.0.2"), nil} {
			dns.address.Store(address)
			time.Sleep(2 * lookupInterval)
			equal(t, len(s.pool.all()), 1)
		}
		equal(t, s.pool.all()[0].target, target{name: "http://127.0.0.2:1", address: "127.0.0.2:1", authority: "store:1"})
	})
}

func TestC10_AnSRVRecordCannotChooseAForeignCertificate(t *testing.T) {
	targets := must(lookUpSRV(t.Context(), &fakeDNS{}, "example.org", true))
	equal(t, len(targets), 1)
	equal(t, targets[0].authority, "example.org")
}

func TestMetricsHaveBoundedNamesAndCountOnceWithTwoClients(t *testing.T) {
	const name = "folkmoot.election.wins"
	families[name].names = nil
	reader := sdkmetric.NewManualReader()
	provider := sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader))
	for range 2 {
		s := must(New(Options{Endpoints: []string{"127.0.0.1:1"}, MeterProvider: provider}))
		for i := range 150 {
			s.Count(name, fmt.Sprint(i), "", 1)
		}
		s.Close()
	}

	var collected metricdata.ResourceMetrics
	equal(t, reader.Collect(t.Context(), &collected), nil)
	total := 0.0
	for _, found := range collected.ScopeMetrics[0].Metrics {
		if found.Name != name {
			continue
		}
		points := found.Data.(metricdata.Sum[float64]).DataPoints
		equal(t, len(points), metricNamesMax+1)
		for _, point := range points {
			total += point.Value
		}
	}
	equal(t, total, 300)
}

func mentions(t *testing.T, err error, text string) {
	t.Helper()
	if !strings.Contains(err.Error(), text) {
		t.Fatalf("%q lacks %q", err, text)
	}
}
