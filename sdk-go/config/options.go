package config

import (
	"cmp"
	"context"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/folkmoot/folkmoot/sdk-go/internal/items"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	defaultInitialTimeout = 5 * time.Second
)

// An Option changes how [Watch] reads a namespace.
type Option func(*options)

// hook is a validator or a change callback.
type hook[T any] = func(ctx context.Context, old, next *T) error

type options struct {
	// These three depend on the type of the configuration, which Watch checks. A generic Option would need a type
	// argument in each call.
	defaults  any
	validator any
	onChange  any

	extends        []string
	profiles       []string
	cacheDir       string
	keyFile        string
	initialTimeout time.Duration
	debounce       debouncer
	id             string
	labels         []map[string]string
	restart        *RollingRestart
	isPassive      bool
}

// WithDefaults sets the values of the fields that a release does not set. All configurations may share the maps, slices
// and pointers in defaults, so do not change them afterwards.
func WithDefaults[T any](defaults T) Option {
	return func(o *options) { o.defaults = &defaults }
}

// WithValidator checks each configuration before the program receives it. At the start, old is nil.
//
// An error or a panic rejects the release, and so does a call that takes more than 5 s. The validator must return when
// ctx ends. It should change nothing, because a later step can still reject the release.
func WithValidator[T any](validate func(ctx context.Context, old, next *T) error) Option {
	return func(o *options) { o.validator = validate }
}

// WithOnChange applies each valid configuration, for example by resizing a pool. The reader reports and caches a
// release only after the callback has returned nil.
//
// The first call has no old value, and ends before [Watch] returns. Calls never overlap, and may skip releases, but
// never the latest. An error or a panic rejects the release. The callback then receives the rejected and the last
// accepted configuration, so that it can undo half a change.
//
// A call has no time limit, but must return when ctx ends. It must not close the reader or the client.
func WithOnChange[T any](apply func(ctx context.Context, old, next *T) error) Option {
	return func(o *options) { o.onChange = apply }
}

// WithExtends adds namespaces that supply the values which this one lacks. Earlier ones take precedence.
func WithExtends(namespaces ...string) Option {
	return func(o *options) { o.extends = append(o.extends, namespaces...) }
}

// WithProfiles activates profiles, which select the documents of YAML and properties items.
func WithProfiles(names ...string) Option {
	return func(o *options) { o.profiles = append(o.profiles, names...) }
}

// WithCacheDir stores each accepted configuration in this directory, readable only by this user. A reader starts from
// it if the store is unreachable or has no good configuration, but not if the store denies the access.
//
// To start during an outage, also create the client with [folkmoot.WithLazyConnect].
func WithCacheDir(dir string) Option {
	return func(o *options) { o.cacheDir = dir }
}

// WithAgeKeyFile names the file with the private age keys that decrypt secrets; FOLKMOOT_AGE_KEY_FILE by default.
// Without a matching key, the reader rejects a release with secrets. It tries again when the file changes.
func WithAgeKeyFile(path string) Option {
	return func(o *options) { o.keyFile = path }
}

// WithInitialTimeout sets how long [Watch] waits for the store before it uses the cache or fails; 5 s by default.
func WithInitialTimeout(timeout time.Duration) Option {
	return func(o *options) { o.initialTimeout = timeout }
}

// WithDebounce sets the quiet period after which changes are applied together. By default it is 50 ms, and a release
// that follows a quiet period is applied at once. Changes that keep arriving are applied after ten periods.
func WithDebounce(period time.Duration) Option {
	return func(o *options) { o.debounce = debouncer{period: period, isChosen: true} }
}

// WithID sets the id under which the reader reports, and by which a rollout to a percentage selects it. It should
// survive a restart. The default is [folkmoot.Client.InstanceID].
func WithID(id string) Option {
	return func(o *options) { o.id = id }
}

// WithLabels adds labels by which a rollout can select the reader. FOLKMOOT_LABELS adds more, as in zone=eu,tier=web.
func WithLabels(labels map[string]string) Option {
	return func(o *options) { o.labels = append(o.labels, labels) }
}

// WithRollingRestart applies a release to the readers of the namespace in batches. It needs [WithOnChange]: the next
// reader begins when the callback returns.
//
// A reader that starts while the batch is full begins with the stable release or its cache.
func WithRollingRestart(restart RollingRestart) Option {
	return func(o *options) { o.restart = &restart }
}

// WithPassive neither reports nor takes part in rollouts and batches, as suits a program that only displays the values.
func WithPassive() Option {
	return func(o *options) { o.isPassive = true }
}

// settings are the checked options of a reader.
type settings struct {
	options
	store *store.Store
	// name is the reader's own namespace.
	name string
	// namespaces ascend in precedence. All lists of releases and revisions have this order.
	namespaces []string
	// identity is nil for a reader that does not report.
	identity *identity
	cache    *diskCache
}

func newSettings(connection *store.Store, namespace string, list []Option) (*settings, error) {
	s := &settings{store: connection, name: namespace}
	s.initialTimeout = defaultInitialTimeout
	s.debounce.period = defaultDebounce
	for _, option := range list {
		if option == nil {
			return nil, store.Invalid("option is nil, leave it out")
		}
		option(&s.options)
	}

	s.keyFile = cmp.Or(s.keyFile, os.Getenv("FOLKMOOT_AGE_KEY_FILE"))
	s.namespaces = append([]string{namespace}, s.extends...)
	slices.Reverse(s.namespaces)
	if err := s.check(); err != nil {
		return nil, err
	}
	if s.cacheDir != "" {
		s.cache = &diskCache{s.cacheDir, s.namespaces, connection.Namespace(), s.profiles, connection.Endpoints()}
	}
	if s.isPassive || connection.IsPassive() {
		s.restart = nil
		return s, nil
	}

	if ownIndex(s.namespaces) < 0 && (s.id != "" || len(s.labels) > 0) {
		s.warn("id and labels have no effect on plain keys, which have neither reports nor rollouts")
	}
	var err error
	s.identity, err = newIdentity(cmp.Or(s.id, s.store.InstanceID().Text), s.labels)
	return s, err
}

func (s *settings) check() error {
	for _, name := range s.namespaces {
		isMalformed := name == "" || name[0] == '.' || strings.ContainsAny(name, "/\x00")
		if isMalformed && !isPlain(name) || !utf8.ValidString(name) {
			const rule = "must be UTF-8, and must not be empty, contain a slash or begin with a dot"
			return store.Invalid("configuration namespace %s namespace=%q", rule, name)
		}
	}
	if err := items.CheckProfiles(s.profiles); err != nil {
		return store.Invalid("%v", err)
	}

	switch restart := s.restart; {
	case s.initialTimeout < 0:
		return store.Invalid("initial timeout must not be negative initial_timeout=%s", s.initialTimeout)
	case s.debounce.period < 0:
		return store.Invalid("debounce period must not be negative debounce=%s", s.debounce.period)
	case restart == nil:
	case restart.Percent < 1 || restart.Percent > allPercent:
		return store.Invalid("size of a batch must be from 1 to 100 percent=%d", restart.Percent)
	case restart.Limit < time.Millisecond || restart.Limit > batchLimitMax:
		return store.Invalid("limit of a batch must be from 1 ms to 1 h limit=%s", restart.Limit)
	case restart.Typical < 0 || restart.Typical > restart.Limit:
		return store.Invalid("typical batch must be from 0 to its limit typical=%s limit=%s", restart.Typical, restart.Limit)
	case s.onChange == nil:
		return store.Invalid("a rolling restart needs a change callback, add WithOnChange")
	}
	return nil
}

func (s *settings) warn(message string, attributes ...any) {
	s.store.Logger().With("namespace", s.name).Warn(message, attributes...)
}

// newIdentity completes the options from the environment.
func newIdentity(id string, labelSets []map[string]string) (*identity, error) {
	labels := map[string]string{}
	for _, set := range labelSets {
		for name, value := range set {
			if earlier, exists := labels[name]; exists && earlier != value {
				return nil, store.Invalid("label has two values, give it one label=%q", name)
			}
		}
		maps.Copy(labels, set)
	}

	if variable := os.Getenv("FOLKMOOT_LABELS"); variable != "" {
		for label := range strings.SplitSeq(variable, ",") {
			name, value, isPair := strings.Cut(strings.TrimSpace(label), "=")
			if !isPair {
				return nil, store.Invalid("FOLKMOOT_LABELS must be NAME=VALUE,... label=%q", label)
			}
			if _, exists := labels[name]; !exists {
				labels[name] = value
			}
		}
	}
	if _, exists := labels[idLabel]; exists {
		return nil, store.Invalid("the label id is reserved, set the id of the reader instead")
	}

	reader := &identity{ID: id, Labels: labels}
	if size := len(encode(reader)); size > identityBytesMax {
		return nil, store.Invalid(
			"id and labels of the reader are too long, shorten them bytes=%d limit=%d", size, identityBytesMax)
	}
	return reader, nil
}

// hookOf returns the function of an option, or nil if the option is absent.
func hookOf[T any](name string, option any) (hook[T], error) {
	function, _ := option.(hook[T])
	if option != nil && function == nil {
		return nil, store.Invalid("function of %s is nil or has another type expected=%q", name, reflect.TypeOf(function))
	}
	return function, nil
}
