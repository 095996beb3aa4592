// Command certificates generates kinds of certificates and keys, and compares which ones etcd and Folkmoot accept.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"time"

	"folkmoot/testing/harness"
	"go.etcd.io/etcd/client/pkg/v3/transport"
)

const (
	host        = "etcd-1.etcd"
	hangTimeout = time.Minute

	ofClient = "a member verifies it"
	ofMember = "a member presents it"
	ofBoth   = "a client verifies and presents it"
)

var (
	etcd     = flag.String("etcd", "", "path of etcd")
	folkmoot = flag.String("folkmoot", "", "path of folkmoot")
	seed     = flag.Int64("seed", 1, "seed of the samples")
	samples  = flag.Int("samples", 50, "number of random kinds")

	folder string
	counts = map[string]int{}
)

func main() {
	flag.Parse()
	folder = must(os.MkdirTemp("", "certificates"))
	// A server sends the subjects of its CA file in one message, whose size is limited.
	for batch := range slices.Chunk(kinds(*seed, *samples), 300) {
		compareAll(batch)
	}
	os.RemoveAll(folder)
	expected := []string{"accepted: " + ofClient, "accepted: " + ofMember, "accepted: " + ofBoth, "refused"}
	for reason := range known {
		expected = append(expected, "known difference: "+reason)
	}
	slices.Sort(expected)
	failed := counts["different"] > 0
	for _, outcome := range expected {
		fmt.Printf("%5d %s\n", counts[outcome], outcome)
		failed = failed || counts[outcome] == 0
	}
	if failed {
		fmt.Printf("outcomes differ, or one never occurred: differences=%d seed=%d\n", counts["different"], *seed)
		os.Exit(1)
	}
}

func compareAll(batch []kind) {
	var specimens []specimen
	var ca, lists string
	var revoked []x509.RevocationListEntry
	for _, k := range append(batch, kind{"trait": "revoked"}) {
		s := issue(k)
		specimens, ca, lists, revoked = append(specimens, s), ca+s.ca, lists+s.crl, append(revoked, s.revoked...)
	}
	// etcd reads a single list, and ignores its issuer.
	list := string(revocationList(pkix.Name{CommonName: "any"}, keyOf("root", "P-256"), revoked))
	plain := issue(nil)
	verifying := func(program, crl string, flags ...string) *member {
		return must(start(program, plain, append(flags, "--client-cert-auth", "--trusted-ca-file", file(ca), "--client-crl-file", file(crl))...))
	}
	// The second member of each pair also checks names, which a version 1 certificate lacks.
	names := "--client-cert-allowed-hostname=127.0.0.1," + host
	var theirs, ours [2]*member
	for at, flags := range [][]string{nil, {names}} {
		theirs[at] = verifying(*etcd, list, flags...)
		defer theirs[at].stop()
		ours[at] = verifying(*folkmoot, lists, flags...)
		defer ours[at].stop()
	}
	presenting := must(start(*etcd, plain))
	defer presenting.stop()
	for _, s := range specimens {
		if s.is("name", "127.0.0.1") {
			compare(s, ofClient, theirs[0].get(s), ours[0].get(s))
			compare(s, ofBoth, serve(s, dialWithEtcd), serve(s, dialWithFolkmoot))
		} else {
			compare(s, ofClient, theirs[1].get(s), ours[1].get(s))
		}
		if s.kind["key"]+s.kind["encoding"]+s.kind["label"]+s.kind["text"] != "" {
			// etcd reads these files again for each handshake.
			check(os.WriteFile(presenting.cert, []byte(s.cert), 0o600))
			check(os.WriteFile(presenting.key, []byte(s.key), 0o600))
			started, err := start(*folkmoot, s)
			if err == nil {
				err = started.get(s)
				started.stop()
			}
			compare(s, ofMember, presenting.get(s), err)
		}
	}
}

func compare(s specimen, role string, theirs, ours error) {
	if errors.Is(errors.Join(theirs, ours), os.ErrDeadlineExceeded) {
		panic(fmt.Sprint("a handshake hangs: ", s.kind, theirs, ours))
	}
	outcome := "different"
	switch {
	case theirs == nil && ours == nil:
		outcome = "accepted: " + role
	case theirs != nil && ours != nil:
		outcome = "refused"
	case theirs == nil:
		for reason, applies := range known {
			if applies(s.kind, role) {
				outcome = "known difference: " + reason
			}
		}
	}
	if counts[outcome]++; outcome == "different" {
		fmt.Printf("%s: %q\n  etcd: %v\n  folkmoot: %v\n", role, s.kind, theirs, ours)
	}
}

// config returns the settings for the side of this program: it presents the specimen, and accepts any certificate.
func (s specimen) config() *tls.Config {
	return &tls.Config{
		MaxVersion:           map[string]uint16{"1.2": tls.VersionTLS12, "1.3": tls.VersionTLS13}[s.get("tls")],
		Certificates:         []tls.Certificate{s.identity},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &s.identity, nil },
		ClientAuth:           tls.RequireAnyClientCert,
		InsecureSkipVerify:   true,
		ServerName:           host,
	}
}

type member struct {
	harness.Member
	cert, key string
}

// start returns once the member listens, or with its log if it exits.
func start(program string, s specimen, flags ...string) (*member, error) {
	m := &member{cert: file(s.cert), key: file(s.key)}
	m.Member = harness.Member{
		Kind:       harness.Etcd,
		Path:       program,
		Dir:        must(os.MkdirTemp(folder, "")),
		ClientURLs: []string{"unixs://client:0"},
		PeerURL:    "http://127.0.0.1:0",
		Flags:      append(flags, "--log-level=error", "--cert-file", m.cert, "--key-file", m.key),
	}
	if program == *folkmoot {
		m.Kind = harness.Folkmoot
		m.Flags = append(m.Flags, "--storage-engine=memory")
	}

	// Only an exit of the member counts as a refusal of the specimen, not a failure to run the program.
	check(m.Start())
	if err := m.WaitUntilListening(context.Background()); err != nil {
		m.stop()
		return nil, err
	}
	return m, nil
}

func (m *member) stop() {
	m.Kill()
	os.RemoveAll(m.Dir)
}

// get sends a request, because TLS 1.3 reports a refused client only after the handshake.
func (m *member) get(s specimen) error {
	connection := tls.Client(must(m.Dial()), s.config())
	defer connection.Close()
	connection.SetDeadline(time.Now().Add(hangTimeout))
	io.WriteString(connection, "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
	_, err := connection.Read(make([]byte, 1))
	return err
}

// serve returns the result of a handshake with a client that has the files of the specimen.
func serve(s specimen, dial func(context.Context, string, transport.TLSInfo) error) error {
	listener := must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	listener.SetDeadline(time.Now().Add(hangTimeout))
	files := transport.TLSInfo{CertFile: file(s.cert), KeyFile: file(s.key), TrustedCAFile: file(s.ca)}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- dial(ctx, listener.Addr().String(), files); listener.Close() }()
	connection, err := listener.Accept()
	if err == nil {
		defer connection.Close()
		connection.SetDeadline(time.Now().Add(hangTimeout))
		config := s.config()
		config.NextProtos = []string{"h2"}
		err = tls.Server(connection, config).Handshake()
	}
	cancel()
	if reason := <-ended; err != nil {
		return fmt.Errorf("%w; client: %v", err, reason)
	}
	return nil
}

// dialWithEtcd uses the TLS settings of etcdctl and of etcd's members.
func dialWithEtcd(ctx context.Context, address string, files transport.TLSInfo) error {
	config, err := files.ClientConfig()
	if err != nil {
		return err
	}
	connection, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	<-ctx.Done()
	return connection.Close()
}

func dialWithFolkmoot(ctx context.Context, address string, files transport.TLSInfo) error {
	output, _ := exec.CommandContext(ctx, *folkmoot, "get", "k", "--endpoints=https://"+address, "--dial-timeout=2m",
		"--command-timeout=2m", "--cert", files.CertFile, "--key", files.KeyFile, "--cacert", files.TrustedCAFile).CombinedOutput()
	return errors.New(string(output))
}

func file(content string) string {
	created := must(os.CreateTemp(folder, ""))
	must(created.WriteString(content))
	check(created.Close())
	return created.Name()
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
