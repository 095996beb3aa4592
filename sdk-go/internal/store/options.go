package store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"reflect"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.opentelemetry.io/otel/metric"

	"github.com/folkmoot/folkmoot/sdk-go/internal/textfile"
)

const (
	requestTimeoutDefault = 5 * time.Second
	viewBytesDefault      = 64 << 20
	viewBytesMin          = 1 << 20
	keepExpiredSecondsMax = 300
	// fileBytesMax limits a file with a password, a key or certificates.
	fileBytesMax = 4 << 20
)

// Binding selects the leases that are bound to their connection (S-13).
type Binding string

// The values of FOLKMOOT_BIND_LEASES.
const (
	BindNone          Binding = "none"
	BindRegistrations Binding = "registrations"
	BindAll           Binding = "all"
)

// Options configures a [Store]. The root package documents each field at its option.
type Options struct {
	Endpoints []string
	User      string
	// Password is called for each login.
	Password func(context.Context) (string, error)
	// PasswordRotates is set if a refused password may be replaced soon (C-12).
	PasswordRotates bool
	// TLS is called for each new connection.
	TLS       func() (*tls.Config, error)
	Dial      func(ctx context.Context, address string) (net.Conn, error)
	Etcd      *clientv3.Client
	Namespace string
	// Environment is nil for the default.
	Environment    *string
	InstanceID     InstanceID
	RequestTimeout time.Duration
	IsLazy         bool
	Binding        Binding
	ViewBytesMax   int
	Logger         *slog.Logger
	MeterProvider  metric.MeterProvider
	// WallClock is time.Now, except in tests.
	WallClock func() time.Time

	resolver       resolver
	keepExpired    time.Duration
	lifecycle      lifecycleVariables
	passwordIsSlow bool
}

func variable(name string) string { return os.Getenv("FOLKMOOT_" + name) }

// complete checks the options, and fills in the variables and defaults.
func (o *Options) complete() error {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.RequestTimeout = cmp.Or(o.RequestTimeout, requestTimeoutDefault)
	if o.WallClock == nil {
		o.WallClock = time.Now
	}
	if o.resolver == nil {
		o.resolver = net.DefaultResolver
	}

	if err := o.InstanceID.complete(hostName(), os.Args); err != nil {
		return err
	}

	if err := o.completeEnvironment(); err != nil {
		return err
	}

	o.Binding = cmp.Or(o.Binding, Binding(variable("BIND_LEASES")), BindRegistrations)
	if o.Binding != BindNone && o.Binding != BindRegistrations && o.Binding != BindAll {
		return Invalid("invalid FOLKMOOT_BIND_LEASES or WithBindLeases, expected none, registrations or all value=%q", o.Binding)
	}

	if text := variable("MAX_VIEW_BYTES"); text != "" && o.ViewBytesMax == 0 {
		bytes, err := strconv.Atoi(text)
		if err != nil || bytes < viewBytesMin {
			return Invalid("invalid FOLKMOOT_MAX_VIEW_BYTES, expected a number from %d value=%q", viewBytesMin, text)
		}
		o.ViewBytesMax = bytes
	}
	o.ViewBytesMax = cmp.Or(o.ViewBytesMax, viewBytesDefault)

	keepText := cmp.Or(variable("KEEP_EXPIRED_SECONDS"), strconv.Itoa(keepExpiredSecondsMax))
	seconds, err := strconv.Atoi(keepText)
	if err != nil || seconds < 0 || seconds > keepExpiredSecondsMax {
		return Invalid("invalid FOLKMOOT_KEEP_EXPIRED_SECONDS, expected a number from 0 to %d value=%q", keepExpiredSecondsMax, keepText)
	}
	o.keepExpired = time.Duration(seconds) * time.Second

	if err := o.lifecycle.read(); err != nil {
		return err
	}

	if o.Etcd != nil {
		return o.checkEtcd()
	}
	if o.Endpoints == nil {
		o.Endpoints = []string{variable("ENDPOINTS")}
	}
	return cmp.Or(o.completeCredentials(), o.completeTLS())
}

func (o *Options) checkEtcd() error {
	if o.Endpoints != nil || o.Password != nil || o.TLS != nil || o.Dial != nil {
		return Invalid("an etcd client has its own endpoints, credentials, TLS and dialer, remove these options")
	}
	if o.Etcd.ActiveConnection() == nil || o.Etcd.Ctx().Err() != nil {
		return Invalid("etcd client has no connection, pass an open one from clientv3.New")
	}
	// The recipes would bypass the wrapper, and so write outside of its namespace.
	if reflect.TypeOf(o.Etcd.KV) != reflect.TypeOf(clientv3.NewKVFromKVClient(nil, nil)) {
		return Invalid("KV of the etcd client is wrapped, pass a plain client and use WithNamespace")
	}
	o.Endpoints = o.Etcd.Endpoints()
	return nil
}

// SetPassword sets credentials that do not change.
func (o *Options) SetPassword(user, password string) {
	o.User = user
	o.PasswordRotates = false
	o.passwordIsSlow = false
	o.Password = func(context.Context) (string, error) { return password, nil }
}

// SetPasswordFile sets credentials whose password is the first line of a file.
func (o *Options) SetPasswordFile(user, path string) {
	o.User = user
	o.PasswordRotates = true
	o.passwordIsSlow = false
	o.Password = func(context.Context) (string, error) {
		text, err := readFile(path)
		if err != nil {
			return "", Errorf(AuthFailed, "cannot read the password file: %v", err)
		}

		line := firstLine(text)
		if line == "" {
			return "", Errorf(AuthFailed, "the password file is empty")
		}
		return line, nil
	}
}

// SetPasswordCommand sets credentials whose password is the first line that a shell command prints (C-19).
func (o *Options) SetPasswordCommand(user, command string) {
	o.User = user
	o.PasswordRotates = true
	o.passwordIsSlow = true
	o.Password = func(ctx context.Context) (string, error) {
		password, err := runPasswordCommand(ctx, command)
		if err != nil {
			return "", Errorf(AuthFailed, "the password command failed, run it yourself to see its messages: %v", err)
		}
		return password, nil
	}
}

func (o *Options) completeCredentials() error {
	user := variable("USER")
	name, password, hasPassword := strings.Cut(user, ":")
	switch {
	case o.Password != nil:
	// Options replace all variables of their group.
	case variable("PASSWORD_FILE") != "" && variable("PASSWORD_COMMAND") != "":
		return Invalid("FOLKMOOT_PASSWORD_FILE and FOLKMOOT_PASSWORD_COMMAND are both set, unset one")
	case variable("PASSWORD") != "":
		o.SetPassword(user, variable("PASSWORD"))
	case hasPassword:
		o.SetPassword(name, password)
	case variable("PASSWORD_FILE") != "":
		o.SetPasswordFile(user, variable("PASSWORD_FILE"))
	case variable("PASSWORD_COMMAND") != "":
		o.SetPasswordCommand(user, variable("PASSWORD_COMMAND"))
	case user != "":
		return Invalid("FOLKMOOT_USER has no password, set FOLKMOOT_PASSWORD, FOLKMOOT_PASSWORD_FILE or FOLKMOOT_PASSWORD_COMMAND")
	}

	if o.Password != nil && o.User == "" {
		return Invalid("password given without a user, pass one or set FOLKMOOT_USER")
	}
	return nil
}

func (o *Options) completeTLS() error {
	if o.TLS == nil {
		isInsecure, err := strconv.ParseBool(cmp.Or(variable("INSECURE_TRANSPORT"), "true"))
		if err != nil {
			return Invalid("invalid FOLKMOOT_INSECURE_TRANSPORT, expected true or false")
		}
		if isInsecure && cmp.Or(variable("CACERT"), variable("CERT"), variable("KEY")) == "" {
			return nil
		}
		o.SetTLSFiles(variable("CACERT"), variable("CERT"), variable("KEY"))
	}
	_, err := o.TLS()
	return err
}

// SetTLSFiles enables TLS. Each argument is a path, PEM text, or empty.
func (o *Options) SetTLSFiles(authorities, certificate, key string) {
	o.TLS = func() (*tls.Config, error) {
		roots, rootsErr := loadAuthorities(authorities)
		identity, identityErr := loadIdentity(certificate, key)
		return &tls.Config{RootCAs: roots, Certificates: identity}, cmp.Or(rootsErr, identityErr)
	}
}

func loadAuthorities(source string) (*x509.CertPool, error) {
	if source == "" {
		return nil, nil
	}
	text, err := readPEM("trusted authorities", source)
	if err != nil {
		return nil, err
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, Invalid("trusted authorities contain no certificate, expected PEM")
	}
	return roots, nil
}

func loadIdentity(certificate, key string) ([]tls.Certificate, error) {
	if certificate == "" && key == "" {
		return nil, nil
	}
	if certificate == "" || key == "" {
		return nil, Invalid("client certificate is incomplete, pass both files or set both FOLKMOOT_CERT and FOLKMOOT_KEY")
	}

	certificateText, certificateErr := readPEM("client certificate", certificate)
	keyText, keyErr := readPEM("client key", key)
	if err := cmp.Or(certificateErr, keyErr); err != nil {
		return nil, err
	}
	identity, err := tls.X509KeyPair(certificateText, keyText)
	if err != nil {
		return nil, Invalid("invalid client certificate or key: %v", err)
	}
	return []tls.Certificate{identity}, nil
}

func readPEM(noun, source string) ([]byte, error) {
	if encoded, ok := strings.CutPrefix(source, "base64:"); ok {
		text, err := base64.StdEncoding.DecodeString(strings.TrimSpace(encoded))
		if err != nil {
			return nil, Invalid("cannot decode the %s, copy the whole value again: %v", noun, err)
		}
		return text, nil
	}
	if strings.Contains(source, "-----BEGIN") {
		return []byte(strings.ReplaceAll(source, "\ufeff", "")), nil
	}
	text, err := readFile(source)
	if err != nil {
		return nil, Invalid("cannot read the %s: %v", noun, err)
	}
	// In a bundle that was joined from several files, each may have brought its byte order mark.
	return bytes.ReplaceAll(text, []byte("\ufeff"), nil), nil
}

// readFile leaves the path out of its errors, because it may be the secret itself (C-11).
func readFile(path string) ([]byte, error) {
	// A pipe can block for ever, and is empty when a later login or connection reads it again.
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, errors.New("path is a pipe, device or directory, pass a regular file")
	}

	file, err := os.Open(path)
	if err != nil {
		return nil, errors.Unwrap(err)
	}
	defer file.Close()

	text, err := io.ReadAll(io.LimitReader(file, fileBytesMax+1))
	if len(text) > fileBytesMax {
		return nil, errors.New("file exceeds 4 MiB")
	}
	if err != nil {
		return nil, errors.Unwrap(err)
	}
	return textfile.Decode(text)
}
